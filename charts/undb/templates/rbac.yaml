apiVersion: v1
kind: ServiceAccount
metadata:
  name: undb-operator
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
  {{- with (.Values.operator.serviceAccount).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
---
# What has no namespace: where Pods run, and the webhook's certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "undb.clusterName" . }}
  labels: {{- include "undb.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [""]                # whether one went with its node
    resources: [persistentvolumes]
    verbs: [get]
  - apiGroups: [""]                # whether one is being deleted
    resources: [namespaces]
    verbs: [get]
  - apiGroups: [storage.k8s.io]    # whether a volume can grow while it is mounted
    resources: [storageclasses, csidrivers]
    verbs: [get]
  - apiGroups: [apiextensions.k8s.io]     # whether they have all fields that the operator needs
    resources: [customresourcedefinitions]
    resourceNames:
      - accesspolicies.undb.io
      - backups.undb.io
      - backupschedules.undb.io
      - controlplanes.undb.io
      - plans.undb.io
      - restores.undb.io
      - routers.undb.io
      - storeclusters.undb.io
      - stores.undb.io
      - tablelinks.undb.io
      - tablemigrations.undb.io
      - tables.undb.io
      - tenants.undb.io
    verbs: [get]
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingwebhookconfigurations]
    resourceNames: [undb-eviction-{{ .Release.Namespace }}]
    verbs: [get, patch]
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [undb-zone-{{ .Release.Namespace }}]
    verbs: [get, patch]
  {{- if not (include "undb.watched" . | fromJsonArray) }}
  {{- include "undb.rules" . | nindent 2 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "undb.clusterName" . }}
  labels: {{- include "undb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ include "undb.clusterName" . }}}
subjects:
  - {kind: ServiceAccount, name: undb-operator, namespace: {{ .Release.Namespace }}}
{{- $deleted := include "undb.deletedNamespaces" . | fromJsonArray }}
{{- range include "undb.watched" . | fromJsonArray }}
{{- if has . $deleted }}{{ continue }}{{ end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "undb.clusterName" $ }}
  namespace: {{ . | quote }}
  labels: {{- include "undb.labels" $ | nindent 4 }}
rules: {{- include "undb.rules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "undb.clusterName" $ }}
  namespace: {{ . | quote }}
  labels: {{- include "undb.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "undb.clusterName" $ }}}
subjects:
  - {kind: ServiceAccount, name: undb-operator, namespace: {{ $.Release.Namespace }}}
{{- end }}
---
# Its own: who leads, the webhook's certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: undb-operator-own
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [undb-operator]
    verbs: [get, update]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [undb-operator-webhook-tls]
    verbs: [get, update]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: undb-operator-own
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: undb-operator-own}
subjects:
  - {kind: ServiceAccount, name: undb-operator, namespace: {{ .Release.Namespace }}}
---
# For people: whoever may view or edit a namespace may do so with these resources.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "undb.clusterName" . }}-view
  labels:
    {{- include "undb.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [undb.io]
    resources: [controlplanes, storeclusters, stores, routers, tables, tablelinks, tablemigrations, backups, backupschedules, restores]
    verbs: [get, list, watch]
  - apiGroups: [undb.io]
    resources: [accesspolicies, tenants, plans]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "undb.clusterName" . }}-edit
  labels:
    {{- include "undb.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [undb.io]
    resources: [controlplanes, storeclusters, routers, tables, tablelinks, tablemigrations, backups, backupschedules, restores]
    verbs: [create, patch, update, delete]
  - apiGroups: [undb.io]
    resources: [stores, plans]
    verbs: [patch, update]
  - apiGroups: [undb.io]
    resources: [storeclusters/scale, routers/scale]
    verbs: [get, patch, update]
  - apiGroups: [undb.io]           # they can read the administrators' Secret anyway
    resources: [accesspolicies, tenants]
    verbs: [create, patch, update, delete]
