{{- $monitoring := .Values.monitoring | default dict }}
{{- $watched := include "undb.watched" . | fromJsonArray }}

{{- with $monitoring.podMonitor }}{{ if .enabled }}
---
# Every role serves plain HTTP on the port `admin`, even with TLS. Backup Jobs have no control plane label.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: undb
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "undb.override" (list (include "undb.labels" $ | fromYaml) .labels) | nindent 4 }}
spec:
  namespaceSelector: {{ if $watched }}{matchNames: {{ toJson $watched }}}{{ else }}{any: true}{{ end }}
  selector:
    matchLabels: {app.kubernetes.io/name: undb}
    matchExpressions:
      - {key: undb.io/control-plane, operator: Exists}
  podMetricsEndpoints:
    - port: admin
      interval: {{ .interval | default "15s" }}
      relabelings:
        # A sidecar can have a port of the same name.
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_container_name], regex: undb}
        - {action: replace, targetLabel: job, replacement: undb}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: replace, targetLabel: control_plane, sourceLabels: [__meta_kubernetes_pod_label_undb_io_control_plane]}
        - {action: replace, targetLabel: component, sourceLabels: [__meta_kubernetes_pod_label_undb_io_component]}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: undb-operator
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "undb.override" (list (include "undb.labels" $ | fromYaml) .labels) | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "undb.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      interval: {{ .interval | default "15s" }}
      relabelings:
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_container_name], regex: operator}
        - {action: replace, targetLabel: job, replacement: undb-operator}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}{{ end }}

{{- with $rules := $monitoring.rules }}{{ if .enabled }}
{{- /* Several releases can share a Prometheus, so the rules of each cover only its own namespaces. */}}
{{- $text := $.Files.Get "monitoring/rules.yaml" | replace `job="undb-operator"` (printf `job="undb-operator", namespace="%s"` $.Release.Namespace) }}
{{- with join "|" $watched }}
  {{- $text = $text | replace `job="undb"` (printf `job="undb", namespace=~"%s"` .) | replace `resource_namespace!=""` (printf `resource_namespace=~"%s"` .) }}
{{- end }}
{{- $disabled := .disabled | default list }}
{{- $unknown := $disabled }}
{{- $groups := list }}
{{- range $group := (fromYaml $text).groups }}
  {{- $kept := list }}
  {{- range $rule := $group.rules }}
    {{- $unknown = without $unknown $rule.alert }}
    {{- with $rules.runbookUrl }}
      {{- $_ := set $rule.annotations "runbook_url" (print . "#" (lower $rule.alert)) }}
    {{- end }}
    {{- if not (has $rule.alert $disabled) }}{{ $kept = append $kept $rule }}{{ end }}
  {{- end }}
  {{- if $kept }}{{ $groups = append $groups (set $group "rules" $kept) }}{{ end }}
{{- end }}
{{- with $unknown }}
  {{- fail (printf "monitoring.rules.disabled names an unknown alert: %s; docs/operate/alerts.md lists the alerts" (join ", " .)) }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: undb
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "undb.override" (list (include "undb.labels" $ | fromYaml) .labels) | nindent 4 }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}{{ end }}

{{- with $monitoring.dashboards }}{{ if .enabled }}
{{- $labels := include "undb.labels" $ | fromYaml | merge (dict "grafana_dashboard" "1") }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: undb-dashboards
  namespace: {{ .namespace | default $.Release.Namespace }}
  labels: {{- include "undb.override" (list $labels .labels) | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
data: {{- ($.Files.Glob "monitoring/dashboards/*.json").AsConfig | nindent 2 }}
{{- end }}{{ end }}
