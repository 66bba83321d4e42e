{{- if .Values.admissionPolicy.enabled }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: undb-stores-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [undb.io]
        apiVersions: [v1alpha1]
        operations: [UPDATE, DELETE]
        resources: [stores]
      - apiGroups: [undb.io]
        apiVersions: [v1alpha1]
        operations: [DELETE]
        resources: [storeclusters]
  matchConditions:
    {{- include "undb.aPerson" . | nindent 4 }}
  validations:
    - expression: >-
        request.operation != 'DELETE' || request.resource.resource != 'stores' ||
        (has(oldObject.status) && has(oldObject.status.conditions) &&
        oldObject.status.conditions.exists(c, c.type == 'Drained' && c.status == 'True'))
      messageExpression: >-
        'Store ' + oldObject.metadata.name + ' still holds data. Drain it first: kubectl patch store ' +
        oldObject.metadata.name + ' --type merge -p \'{"spec":{"offline":true}}\'; the operator deletes it when it is empty'
      reason: Forbidden
    - expression: request.operation != 'UPDATE' || object.spec.templateHash == oldObject.spec.templateHash
      message: templateHash is written by the operator; only offline may be changed
      reason: Forbidden
    # Tables that were made by `undb apply`: the policy below knows those with an object here.
    - expression: >-
        request.resource.resource != 'storeclusters' || !has(oldObject.status) || !has(oldObject.status.conditions) ||
        !oldObject.status.conditions.exists(c, c.type == 'InUse' && c.reason == 'TablesWithoutObject')
      messageExpression: >-
        'StoreCluster ' + oldObject.metadata.name + ' has tables, and its stores would stop. Delete them first: ' +
        'undb get tables; undb delete table NAME'
      reason: Forbidden
    - expression: >-
        request.resource.resource != 'storeclusters' || !has(oldObject.status) || !has(oldObject.status.conditions) ||
        !oldObject.status.conditions.exists(c, c.type == 'InUse' && c.reason == 'TablesLeaving')
      messageExpression: >-
        'Tables are still moving away from StoreCluster ' + oldObject.metadata.name + '. Wait for them: undb get migrations'
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: undb-stores-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  policyName: undb-stores-{{ .Release.Namespace }}
  validationActions: [Deny]
  {{- with include "undb.watched" . | fromJsonArray }}
  matchResources:
    {{- include "undb.namespaceSelector" $ | nindent 4 }}
  {{- end }}
---
# With a StoreCluster go all its stores, and with a ControlPlane everything: not while a Table is on them. The
# API server asks this of each Table of the namespace; one that is being deleted keeps nobody. No finalizer
# does it instead: what it holds back could not be called off any more, and would wait for ever without us.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: undb-in-use-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: undb.io/v1alpha1, kind: Table}
  matchConstraints:
    resourceRules:
      - apiGroups: [undb.io]
        apiVersions: [v1alpha1]
        operations: [DELETE]
        resources: [storeclusters, controlplanes]
  matchConditions:
    {{- include "undb.aPerson" . | nindent 4 }}
  validations:
    - expression: >-
        request.resource.resource != 'storeclusters' || has(params.metadata.deletionTimestamp) ||
        (has(params.spec.storeCluster) ? params.spec.storeCluster : 'default') != oldObject.metadata.name
      messageExpression: >-
        'Table ' + params.metadata.name + ' is on StoreCluster ' + oldObject.metadata.name +
        ', whose stores would stop. Move the Table first by changing its spec.storeCluster, or delete it and its data: kubectl delete table ' + params.metadata.name
      reason: Forbidden
    # The spec says where it goes, not where its data is.
    - expression: >-
        request.resource.resource != 'storeclusters' || has(params.metadata.deletionTimestamp) || !has(params.status) ||
        (has(params.spec.storeCluster) ? params.spec.storeCluster : 'default') == oldObject.metadata.name ||
        ((!has(params.status.storeCluster) || params.status.storeCluster != oldObject.metadata.name) &&
        (!has(params.status.migration) || params.status.migration.from != oldObject.metadata.name))
      messageExpression: >-
        'Table ' + params.metadata.name + ' has not left StoreCluster ' + oldObject.metadata.name +
        ' yet. Wait for it: kubectl wait --for=condition=Placed table/' + params.metadata.name
      reason: Forbidden
    # Without a reference a Table is on the only ControlPlane of the namespace, or on `undb`.
    - expression: >-
        request.resource.resource != 'controlplanes' || has(params.metadata.deletionTimestamp) ||
        (has(params.spec.controlPlaneRef) && params.spec.controlPlaneRef.name != oldObject.metadata.name)
      messageExpression: >-
        'Table ' + params.metadata.name + ' may be on ControlPlane ' + oldObject.metadata.name +
        ', without which nobody can reach it. Delete the Table first, or name another ControlPlane in its spec.controlPlaneRef'
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: undb-in-use-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  policyName: undb-in-use-{{ .Release.Namespace }}
  validationActions: [Deny]
  # All Tables of the namespace of what is deleted.
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  {{- with include "undb.watched" . | fromJsonArray }}
  matchResources:
    {{- include "undb.namespaceSelector" $ | nindent 4 }}
  {{- end }}
---
# The policy above cannot see the Tables of other namespaces, so a Tenant that lists such namespaces stands for them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: undb-shared-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: undb.io/v1alpha1, kind: Tenant}
  matchConstraints:
    resourceRules:
      - apiGroups: [undb.io]
        apiVersions: [v1alpha1]
        operations: [DELETE]
        resources: [controlplanes]
  matchConditions:
    {{- include "undb.aPerson" . | nindent 4 }}
  validations:
    - expression: >-
        has(params.metadata.deletionTimestamp) || !has(params.spec.namespaces) || size(params.spec.namespaces) == 0 ||
        (has(params.spec.controlPlaneRef) && params.spec.controlPlaneRef.name != oldObject.metadata.name)
      messageExpression: >-
        'Tenant ' + params.metadata.name + ' shares ControlPlane ' + oldObject.metadata.name +
        ' with other namespaces, whose Tables would stop. Delete the Tenant first, or remove its spec.namespaces'
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: undb-shared-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  policyName: undb-shared-{{ .Release.Namespace }}
  validationActions: [Deny]
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  {{- with include "undb.watched" . | fromJsonArray }}
  matchResources:
    {{- include "undb.namespaceSelector" $ | nindent 4 }}
  {{- end }}
{{- end }}
