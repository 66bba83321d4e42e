{{- $first := or .Values.controlPlane.create .Values.storeCluster.create .Values.router.create .Values.table.create }}
{{- $ns := .Release.Namespace }}
{{- $watched := include "undb.watched" . | fromJsonArray }}
{{- if and $first $watched (not (has $ns $watched)) }}
{{- fail (printf "operator.watchNamespaces does not hold %s, where the first database is to be: add it, or set controlPlane.create, storeCluster.create, router.create and table.create to false" $ns) }}
{{- end }}
{{- $ref := dict "controlPlaneRef" (dict "name" .Values.controlPlane.name) }}
{{- /* An upgrade changes no Pod: a ControlPlane that began without it gets it from a person. */}}
{{- $review := dict }}
{{- if and .Values.controlPlane.create .Values.tokenReview.enabled }}
{{- $found := dict }}
{{- if .Release.IsUpgrade }}{{ $found = lookup "undb.io/v1alpha1" "ControlPlane" $ns .Values.controlPlane.name }}{{ end }}
{{- if or (not $found) (dig "spec" "tokenReview" "" $found) }}
{{- $review = dict "tokenReview" (dict "serviceAccountName" (print .Values.controlPlane.name "-access")) }}
{{- end }}
{{- end }}
{{- $objects := list
  (dict "kind" "ControlPlane" "of" .Values.controlPlane "add" $review)
  (dict "kind" "StoreCluster" "of" .Values.storeCluster "add" $ref)
  (dict "kind" "Router" "of" .Values.router "add" $ref)
  (dict "kind" "Table" "of" .Values.table "add" (merge (dict "storeCluster" .Values.storeCluster.name) $ref)) }}
{{- range $objects }}
{{- if .of.create }}
{{- if not ($.Capabilities.APIVersions.Has (print "undb.io/v1alpha1/" .kind)) }}
{{- include "undb.awaitDefinition" .kind }}
{{- end }}
---
apiVersion: undb.io/v1alpha1
kind: {{ .kind }}
metadata:
  name: {{ .of.name }}
  namespace: {{ $ns }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{- toYaml (merge (deepCopy .of.spec) .add) | nindent 2 }}
{{- end }}
{{- end }}
