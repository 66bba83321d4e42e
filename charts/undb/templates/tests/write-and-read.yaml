{{- if and .Values.controlPlane.create .Values.table.create .Values.router.create }}
{{- $hasTls := dig "tls" "enabled" true .Values.controlPlane.spec }}
{{- $proxyHasTls := dig "proxy" "tls" "enabled" false .Values.router.spec }}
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
  labels: {app.kubernetes.io/name: undb-test, app.kubernetes.io/instance: {{ $.Release.Name }}}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: {{ $i | quote }}
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  {{- with $.Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    seccompProfile: {type: RuntimeDefault}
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
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: client, mountPath: /client, readOnly: true}
  volumes:
    - name: client
      secret: {secretName: {{ $.Values.controlPlane.name }}-client}
{{- end }}
{{- end }}
