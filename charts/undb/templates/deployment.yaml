{{- range $value, $labels := dict "commonLabels" .Values.commonLabels "operator.podLabels" .Values.operator.podLabels "tests.podLabels" (.Values.tests).podLabels }}
{{- range $key, $_ := $labels }}
{{- if regexMatch `^(app\.kubernetes\.io/(name|instance|managed-by)$|([^/]+\.)?undb\.io/|topology\.kubernetes\.io/)` $key }}
{{- fail (printf "%s has the label %s, which is reserved for the chart and the operator; remove it" $value $key) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: undb-operator
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.operator.replicas }}
  selector:
    matchLabels: {{- include "undb.selector" . | nindent 6 }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {{- include "undb.override" (list (include "undb.labels" . | fromYaml) .Values.operator.podLabels) | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9090"
        {{- with .Values.operator.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: undb-operator
      {{- with include "undb.operatorPullSecrets" . | fromJsonArray }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: 30
      securityContext: {{- include "undb.podSecurityContext" (list . .Values.operator.podSecurityContext) | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "undb.operatorImage" . | quote }}
          imagePullPolicy: {{ .Values.operator.image.pullPolicy }}
          args: [run]
          env:
            - {name: UNDB_IMAGE, value: {{ include "undb.image" . | quote }}}
            {{- with .Values.imagePullSecrets }}
            {{- $names := list }}
            {{- range . }}{{ $names = append $names .name }}{{ end }}
            - {name: UNDB_IMAGE_PULL_SECRETS, value: {{ join "," $names | quote }}}
            {{- end }}
            {{- with include "undb.priorityClass" . }}
            - {name: UNDB_PRIORITY_CLASS, value: {{ quote . }}}
            {{- end }}
            {{- with include "undb.commonLabelList" . }}
            - {name: UNDB_COMMON_LABELS, value: {{ quote . }}}
            {{- end }}
            {{- if (.Values.openshift).enabled }}
            - {name: UNDB_PLATFORM_USER_IDS, value: "true"}
            {{- end }}
            {{- if dig "enabled" true (.Values.ipv6 | default dict) }}
            - {name: UNDB_POD_IPS, valueFrom: {fieldRef: {fieldPath: status.podIPs}}}
            {{- end }}
            {{- if (.Values.nodeAutoscaling).enabled }}
            - {name: UNDB_NODE_AUTOSCALING, value: "true"}
            {{- end }}
            {{- if include "undb.hasPermissiveBudgets" . }}
            - {name: UNDB_PERMISSIVE_BUDGETS, value: "true"}
            {{- end }}
            {{- if (.Values.teams).enabled }}
            - {name: UNDB_TEAMS, value: "true"}
            {{- end }}
            - {name: UNDB_WATCH_NAMESPACES, value: {{ include "undb.watched" . | fromJsonArray | join "," | quote }}}
            - {name: UNDB_LEASE_SECONDS, value: {{ .Values.operator.leaseSeconds | quote }}}
            - {name: UNDB_LOG, value: {{ .Values.operator.log | quote }}}
            - {name: UNDB_LOG_FORMAT, value: {{ .Values.operator.logFormat | quote }}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            {{- with .Values.operator.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: admin, containerPort: 9090}
            - {name: webhook, containerPort: 9443}
          {{- if include "undb.webhookEnforcesGate" . }}
          # A drain evicts this Pod together with stores, so it answers until the Service no longer sends it calls.
          lifecycle: {preStop: {sleep: {seconds: 3}}}
          {{- end }}
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{- toYaml .Values.operator.resources | nindent 12 }}
          securityContext: {{- include "undb.containerSecurityContext" .Values.operator.securityContext | nindent 12 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "undb.selector" . | nindent 14 }}
      {{- with .Values.operator.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: undb-operator
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "undb.selector" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
# The API server calls from addresses that no selector names: ports are what can be said.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: undb-operator
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "undb.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 9443, protocol: TCP}
        - {port: 9090, protocol: TCP}
{{- end }}
