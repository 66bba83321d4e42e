{{- /*
Deleting a namespace also deletes the operator's RoleBinding in it, possibly before the operator has removed its finalizers.
Only a ClusterRoleBinding outlives the namespace. RBAC cannot limit one to namespaces, so an admission policy does: without
that policy, the permission is not granted. In its own namespace, the operator removes the finalizers when it shuts down.
The policy also limits the role in teams-rbac.yaml to the Tables that use a database in a watched namespace.
*/}}
{{- $watched := include "undb.watched" . | fromJsonArray }}
{{- $hasOthers := without $watched .Release.Namespace }}
{{- $hasTeams := and $watched (.Values.teams).enabled }}
{{- if and .Values.admissionPolicy.enabled (or $hasOthers $hasTeams) }}
{{- $name := print "undb-finalizers-" .Release.Namespace }}
{{- if $hasOthers }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
rules:
  - apiGroups: [undb.io]
    resources: [tables, tablelinks, tenants, accesspolicies, routers]
    verbs: [get, list, watch, patch]
  - apiGroups: [undb.io]
    resources: [controlplanes]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: undb-operator, namespace: {{ .Release.Namespace }}}
---
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [undb.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [tables, tablelinks, tenants, accesspolicies, routers]
  matchConditions:
    - name: this-operator
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:undb-operator'
  validations:
    - expression: >-
        request.namespace in {{ toJson $watched }}
        {{- if $hasTeams }} ||
        (request.resource.resource == 'tables' && request.operation == 'UPDATE' && has(oldObject.spec.controlPlaneRef) &&
        'namespace' in oldObject.spec.controlPlaneRef && oldObject.spec.controlPlaneRef['namespace'] in {{ toJson $watched }})
        {{- end }}
      message: this operator may change resources only in the namespaces of operator.watchNamespaces
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
