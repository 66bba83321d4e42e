{{- if and .Values.controlPlane.create (.Values.tokenReview).enabled }}
# The access Pods of the first database ask the API server whose a token is, and may do nothing else. All three are kept
# with that database, which serves on after `helm uninstall`.
{{- $name := printf "undb-token-review-%s" .Release.Namespace }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Values.controlPlane.name }}-access
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
  annotations:
    {{- merge (dict "helm.sh/resource-policy" "keep") ((.Values.tokenReview.serviceAccount).annotations | default dict) | toYaml | nindent 4 }}
automountServiceAccountToken: false
{{- with include "undb.operatorPullSecrets" . | fromJsonArray }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
rules:
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ .Values.controlPlane.name }}-access, namespace: {{ .Release.Namespace }}}
{{- end }}
