{{- $first := or .Values.controlPlane.create .Values.storeCluster.create .Values.router.create .Values.table.create }}
{{- $ns := .Release.Namespace }}
{{- $watched := include "undb.watched" . | fromJsonArray }}
{{- if and $first $watched (not (has $ns $watched)) }}
{{- fail (printf "operator.watchNamespaces does not hold %s, where the first database is to be: add it, or set controlPlane.create, storeCluster.create, router.create and table.create to false" $ns) }}
{{- end }}
{{- $database := dict }}
{{- include "undb.database" (list . $database) }}
{{- range $database.resources }}
{{- if not .isServed }}
{{- include "undb.awaitDefinition" .kind }}
{{- end }}
---
apiVersion: undb.io/v1alpha1
kind: {{ .kind }}
metadata:
  name: {{ .name | quote }}
  namespace: {{ $ns }}
  {{- with $.Values.commonLabels }}
  labels: {{- toYaml . | nindent 4 }}
  {{- end }}
  annotations:
    helm.sh/resource-policy: keep
    undb.io/chart-spec: {{ toJson .requested | quote }}
spec: {{- toYaml .spec | nindent 2 }}
{{- end }}
{{- if $database.followsLive }}
---
# Tells later upgrades that a manifest of this release contains live values.
apiVersion: v1
kind: ConfigMap
metadata:
  name: undb-operator-kept-fields
  namespace: {{ $ns }}
  labels: {{- include "undb.labels" . | nindent 4 }}
data:
  fields: {{ join "\n" $database.kept | quote }}
{{- end }}
