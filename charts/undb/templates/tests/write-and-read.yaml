{{- if and .Values.controlPlane.create .Values.table.create .Values.router.create }}
{{- $hasTls := dig "tls" "enabled" true .Values.controlPlane.spec }}
{{- $database := dict }}
{{- include "undb.database" (list . $database) }}
{{- $proxyHasTls := $database.proxyHasTls }}
{{- $tests := .Values.tests | default dict }}
{{- $labels := merge (dict "app.kubernetes.io/name" "undb-test" "app.kubernetes.io/instance" .Release.Name) (.Values.commonLabels | default dict) }}
{{- /* These Pods need the same image and the same nodes as the ControlPlane's Pods. */}}
{{- $template := dig "podTemplate" "spec" dict .Values.controlPlane.spec }}
{{- $table := list "--table" .Values.table.name "--timeout" "60" }}
{{- $resp := concat (list "resp") $table }}
{{- range $i, $pod := list
  (dict "name" "write" "tls" $proxyHasTls "args" (concat $resp (list "SET" "helm-test" .Release.Name)))
  (dict "name" "read" "tls" $proxyHasTls "args" (concat $resp (list "GET" "helm-test")))
  (dict "name" "read-sdk" "tls" $hasTls "args" (concat (list "kv" "get" "helm-test") $table))
  (dict "name" "clean" "tls" $proxyHasTls "args" (concat $resp (list "DEL" "helm-test"))) }}
---
apiVersion: v1
kind: Pod
metadata:
  name: undb-test-{{ $pod.name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "undb.override" (list $labels $tests.podLabels) | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: {{ $i | quote }}
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  {{- with $template.imagePullSecrets | default $.Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $template.tolerations }}
  tolerations: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $template.nodeSelector }}
  nodeSelector: {{- toYaml . | nindent 4 }}
  {{- end }}
  automountServiceAccountToken: false
  securityContext: {{- include "undb.podSecurityContext" (list $ $tests.podSecurityContext) | nindent 4 }}
  containers:
    - name: undb
      image: {{ include "undb.image" $ | quote }}
      imagePullPolicy: {{ $.Values.image.pullPolicy }}
      args: {{ $pod.args | toJson }}
      env:
        - name: UNDB_ENDPOINT
          valueFrom: {secretKeyRef: {name: {{ $.Values.controlPlane.name }}-client, key: endpoint}}
        - {name: UNDB_PROXY, value: "{{ $.Values.router.name }}-proxy.{{ $.Release.Namespace }}.svc:6379"}
        - {name: UNDB_TOKEN_FILE, value: /client/token}
        {{- if $pod.tls }}
        - {name: UNDB_CA_FILE, value: /client/ca.crt}
        {{- end }}
      {{- with $tests.resources }}
      resources: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{- include "undb.containerSecurityContext" $tests.securityContext | nindent 8 }}
      volumeMounts:
        - {name: client, mountPath: /client, readOnly: true}
  volumes:
    - name: client
      secret: {secretName: {{ $.Values.controlPlane.name }}-client}
{{- end }}
{{- end }}
