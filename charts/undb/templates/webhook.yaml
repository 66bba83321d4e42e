{{- $enforcesGate := include "undb.webhookEnforcesGate" . }}
{{- if and $enforcesGate (not .Values.evictionWebhook.enabled) }}
{{- fail "nodeAutoscaling.enabled or disruptionBudgets: Permissive requires evictionWebhook.enabled, because only the webhook then protects the stores" }}
{{- end }}
{{- if and $enforcesGate (eq (toString .Values.disruptionBudgets) "Blocking") }}
{{- fail "nodeAutoscaling.enabled requires permissive budgets; remove disruptionBudgets: Blocking" }}
{{- end }}
# The configuration is made in either case: the operator is ready once its certificate stands in it. Without
# rules it is never called.
apiVersion: v1
kind: Service
metadata:
  name: undb-operator-webhook
  namespace: {{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
spec:
  selector: {{- include "undb.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 443, targetPort: webhook}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: undb-eviction-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
webhooks:
  - name: eviction.undb.io
    admissionReviewVersions: [v1]
    {{- if $enforcesGate }}
    # Only this webhook protects the stores. It cannot select Pods by label, so it selects the names that a store can have.
    failurePolicy: Fail
    # A timeout ends `kubectl drain`, so the webhook gets enough time to answer with a refusal that is retried.
    timeoutSeconds: 20
    matchConditions:
      - name: named-like-a-store
        expression: request.name.matches('-[0-9]+$') && !request.name.matches('^undb-operator-[a-z0-9]+-[a-z0-9]{5}$')
    {{- else }}
    # IMPORTANT: what keeps shards safe is the closed budget of each store, not this. An operator that is
    # down must not hold up evictions of strangers.
    failurePolicy: Ignore
    timeoutSeconds: 5
    {{- end }}
    sideEffects: NoneOnDryRun
    matchPolicy: Equivalent
    clientConfig:
      # caBundle and path are written by the operator. The path ends with a secret: it is how the webhook knows
      # the API server from a Pod.
      service: {name: undb-operator-webhook, namespace: {{ .Release.Namespace }}, port: 443}
    {{- include "undb.namespaceSelector" . | nindent 4 }}
    rules:
      {{- if .Values.evictionWebhook.enabled }}
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods/eviction]
        scope: Namespaced
      {{- else }} []
      {{- end }}
  # Refuses a wrong server setting at once. Without an answer, the operator reports it in the resource's status.
  - name: settings.undb.io
    admissionReviewVersions: [v1]
    failurePolicy: Ignore
    timeoutSeconds: 5
    sideEffects: None
    clientConfig:
      service: {name: undb-operator-webhook, namespace: {{ .Release.Namespace }}, port: 443}
    {{- include "undb.namespaceSelector" . | nindent 4 }}
    rules:
      - apiGroups: [undb.io]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [controlplanes, storeclusters, routers]
    matchConditions:
      - name: spec-changes
        expression: oldObject == null || object.spec != oldObject.spec
      - name: has-settings
        expression: >-
          'settings' in object.spec ||
          ['metadata', 'control', 'access', 'planner', 'link', 'routing', 'proxy', 'graph'].exists(
          role, role in object.spec && 'settings' in object.spec[role])
---
# Tells a proxy the zone of its node when it is scheduled. Without an answer, the proxy gets its zone when the operator is back.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: undb-zone-{{ .Release.Namespace }}
  labels: {{- include "undb.labels" . | nindent 4 }}
webhooks:
  - name: zone.undb.io
    admissionReviewVersions: [v1]
    failurePolicy: Ignore
    timeoutSeconds: 2
    sideEffects: None
    clientConfig:
      service: {name: undb-operator-webhook, namespace: {{ .Release.Namespace }}, port: 443}
    {{- include "undb.namespaceSelector" . | nindent 4 }}
    rules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods/binding]
    matchConditions:
      - name: named-like-a-proxy
        expression: request.name.matches('-proxy-[a-z0-9]+-[a-z0-9]{5}$')
