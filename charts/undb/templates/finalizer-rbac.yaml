{{- /*
Deleting a namespace also deletes the operator's RoleBinding in it, possibly before the operator has removed its finalizers.
Only a ClusterRoleBinding outlives the namespace. RBAC cannot limit one to namespaces, so an admission policy does: without
that policy, the permission is not granted. In its own namespace, the operator removes the finalizers when it shuts down.
*/}}
{{- $watched := include "undb.watched" . | fromJsonArray }}
{{- if and .Values.admissionPolicy.enabled (without $watched .Release.Namespace) }}
{{- $name := print "undb-finalizers-" .Release.Namespace }}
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
    - expression: {{ printf "request.namespace in %s" (toJson $watched) | quote }}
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
