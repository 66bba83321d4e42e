{{- $name := include "undb.priorityClass" . }}
{{- if and $name (not (.Values.priorityClass).name) }}
{{- /* A class that an earlier release with another name left behind is used as it is, because Helm would refuse to adopt it. */}}
{{- $found := lookup "scheduling.k8s.io/v1" "PriorityClass" "" $name }}
{{- if or (not $found) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $found) .Release.Name) }}
# Databases keep serving after `helm uninstall`, and the API server refuses a Pod whose class is missing. So the class is kept too.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ $name }}
  labels: {{- include "undb.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
# The value of an existing class cannot change.
value: 1000000
description: UNDB stores and metadata members. Preemption would bypass their PodDisruptionBudgets.
{{- end }}
{{- end }}
