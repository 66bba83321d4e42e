{{- /* An operator that watches all namespaces has these permissions already. */}}
{{- $watched := include "undb.watched" . | fromJsonArray }}
{{- if and $watched (.Values.teams).enabled }}
{{- $name := print "undb-teams-" .Release.Namespace }}
# What the operator may do in the namespaces of teams. It cannot read their Secrets, Pods or other ConfigMaps.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
rules:
  - apiGroups: [undb.io]           # patch: the finalizer, and the StoreCluster after an administrator's move
    resources: [tables]
    verbs: [get, list, watch, patch]
  - apiGroups: [undb.io]
    resources: [tables/status]
    verbs: [get, patch]
  - apiGroups: [undb.io]           # the controller of Tables watches both kinds in the same namespaces
    resources: [controlplanes]
    verbs: [list, watch]
  - apiGroups: [""]                # server-side apply names the object, so the names also limit create
    resources: [configmaps]
    resourceNames:
      {{- range $controlPlane := .Values.teams.controlPlanes | default (list .Values.controlPlane.name) }}
      {{- range $watched }}
      - {{ printf "%s.%s" $controlPlane . | quote }}
      {{- end }}
      {{- end }}
    verbs: [get, create, patch]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: undb-operator, namespace: {{ .Release.Namespace }}}
{{- end }}
