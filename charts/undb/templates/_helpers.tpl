{{/* After `helm upgrade --reuse-values`, values that are newer than the installed chart are absent. Read them as (.Values.a).b. */}}

{{- define "undb.labels" -}}
{{- $labels := dict
  "app.kubernetes.io/name" "undb-operator"
  "app.kubernetes.io/instance" .Release.Name
  "app.kubernetes.io/version" .Chart.AppVersion
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_.") -}}
{{- include "undb.override" (list $labels .Values.commonLabels) -}}
{{- end }}

{{/* `commonLabels` as KEY=VALUE,KEY=VALUE. */}}
{{- define "undb.commonLabelList" -}}
{{- $pairs := list -}}
{{- range $key, $value := .Values.commonLabels }}{{ $pairs = append $pairs (print $key "=" $value) }}{{ end -}}
{{- join "," $pairs -}}
{{- end }}

{{/* Takes (list DEFAULTS OVERRIDES). Each field of OVERRIDES replaces the default, and null removes it. */}}
{{- define "undb.override" -}}
{{- $fields := first . -}}
{{- range $key, $value := last . -}}
  {{- if kindIs "invalid" $value }}{{ $_ := unset $fields $key }}{{ else }}{{ $_ := set $fields $key $value }}{{ end -}}
{{- end -}}
{{- toYaml $fields -}}
{{- end }}

{{/* Takes (list ROOT OVERRIDES). OpenShift assigns the IDs from the namespace's range, and refuses all others. */}}
{{- define "undb.podSecurityContext" -}}
{{- $defaults := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- if not ((first .).Values.openshift).enabled -}}
  {{- $defaults = merge $defaults (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) -}}
{{- end -}}
{{- include "undb.override" (list $defaults (last .)) -}}
{{- end }}

{{/* Takes OVERRIDES. */}}
{{- define "undb.containerSecurityContext" -}}
{{- $defaults := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
{{- include "undb.override" (list $defaults .) -}}
{{- end }}

{{/* The PriorityClass of stores and metadata members, or nothing. */}}
{{- define "undb.priorityClass" -}}
{{- $class := .Values.priorityClass | default dict -}}
{{- if $class.name }}{{ $class.name }}{{ else if dig "create" true $class }}undb-data-{{ .Release.Namespace }}{{ end -}}
{{- end }}

{{- define "undb.selector" -}}
app.kubernetes.io/name: undb-operator
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "undb.image" -}}
{{ include "undb.repository" (list . .Values.image.repository "undb") }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "undb.operatorImage" -}}
{{ include "undb.repository" (list . .Values.operator.image.repository "undb-operator") }}:{{ .Values.operator.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Takes (list ROOT REPOSITORY NAME). `imageRegistry` replaces the registry of a repository that has its default value. */}}
{{- define "undb.repository" -}}
{{- $registry := (first .).Values.imageRegistry | default "localhost" | trimSuffix "/" -}}
{{- $repository := index . 1 -}}
{{- eq $repository (print "localhost/" (last .)) | ternary (print $registry "/" (last .)) $repository -}}
{{- end }}

{{/* The operator's pull Secrets, as a JSON list. */}}
{{- define "undb.operatorPullSecrets" -}}
{{- concat (.Values.imagePullSecrets | default list) (.Values.operator.imagePullSecrets | default list) | uniq | toJson -}}
{{- end }}

{{/* Cluster-wide objects carry the namespace, so that two operators do not meet. */}}
{{- define "undb.clusterName" -}}
undb-operator-{{ .Release.Namespace }}
{{- end }}

{{/* The namespaces that are looked after, as a JSON list; an empty one: all. */}}
{{- define "undb.watched" -}}
{{- $names := .Values.operator.watchNamespaces | default (list .Release.Namespace) -}}
{{- if has "*" $names }}[]{{ else }}{{ toJson $names }}{{ end -}}
{{- end }}

{{- /*
The watched namespaces that were deleted since the last upgrade, as a JSON list. No Role can be created in them.
A namespace that is new in the list is never among them, so Helm still reports a misspelled name.
*/}}
{{- define "undb.deletedNamespaces" -}}
{{- $before := list -}}
{{- $operator := lookup "apps/v1" "Deployment" .Release.Namespace "undb-operator" -}}
{{- range dig "spec" "template" "spec" "containers" list $operator -}}
  {{- range .env }}{{ if eq .name "UNDB_WATCH_NAMESPACES" }}{{ $before = splitList "," (.value | default "") }}{{ end }}{{ end -}}
{{- end -}}
{{- $deleted := list -}}
{{- range without (include "undb.watched" . | fromJsonArray) .Release.Namespace -}}
  {{- if has . $before -}}
    {{- $namespace := lookup "v1" "Namespace" "" . -}}
    {{- if or (not $namespace) $namespace.metadata.deletionTimestamp }}{{ $deleted = append $deleted . }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- toJson $deleted -}}
{{- end }}

{{/* The watched namespaces as a selector; nothing: all. */}}
{{- define "undb.namespaceSelector" -}}
{{- with include "undb.watched" . | fromJsonArray }}
namespaceSelector:
  matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: In
      values: {{ toJson . }}
{{- end }}
{{- end }}

{{/* For policies: the operator, and the controllers that collect garbage and empty namespaces, know what they do. */}}
{{- define "undb.aPerson" -}}
- name: a-person
  expression: >-
    !(request.userInfo.username in [
    'system:serviceaccount:{{ .Release.Namespace }}:undb-operator',
    'system:serviceaccount:kube-system:generic-garbage-collector',
    'system:serviceaccount:kube-system:namespace-controller',
    'system:kube-controller-manager'])
{{- end }}

{{/* What the operator does in a namespace that it looks after. No verb and no resource more. */}}
{{- define "undb.rules" -}}
- apiGroups: [undb.io]
  resources: [controlplanes, storeclusters, routers, tablemigrations]
  verbs: [get, list, watch]
- apiGroups: [undb.io]     # its finalizer, and where it belongs when it is moved
  resources: [tables]
  verbs: [get, list, watch, patch]
- apiGroups: [undb.io]
  resources: [stores]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [undb.io]
  resources: [controlplanes/status, storeclusters/status, stores/status, routers/status, tables/status, tablemigrations/status]
  verbs: [get, patch]
- apiGroups: [undb.io]     # owner references that block the owner's deletion
  resources: [controlplanes/finalizers, storeclusters/finalizers, stores/finalizers, routers/finalizers, tables/finalizers]
  verbs: [update]
- apiGroups: [undb.io]     # it mirrors the plans of a control plane
  resources: [plans]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [undb.io]
  resources: [plans/status]
  verbs: [get, patch]
- apiGroups: [undb.io]     # a Plan owns its TableMigrations
  resources: [plans/finalizers]
  verbs: [update]
- apiGroups: [undb.io]     # a step that scales
  resources: [storeclusters]
  verbs: [patch]
- apiGroups: [undb.io]     # a step that moves a table
  resources: [tablemigrations]
  verbs: [create]
- apiGroups: [undb.io]     # their finalizers
  resources: [accesspolicies, tenants, routers, tablelinks]
  verbs: [get, list, watch, patch]
- apiGroups: [undb.io]
  resources: [accesspolicies/status, tenants/status, tablelinks/status]
  verbs: [get, patch]
- apiGroups: [undb.io]     # a policy owns its Secret
  resources: [accesspolicies/finalizers]
  verbs: [update]
- apiGroups: [undb.io]
  resources: [backupschedules, restores]
  verbs: [get, list, watch]
- apiGroups: [undb.io]     # those of schedules
  resources: [backups]
  verbs: [get, list, watch, create, delete]
- apiGroups: [undb.io]     # for tables that were restored
  resources: [tables]
  verbs: [create]
- apiGroups: [undb.io]
  resources: [backups/status, backupschedules/status, restores/status]
  verbs: [get, patch]
- apiGroups: [undb.io]     # they own their Jobs
  resources: [backups/finalizers, restores/finalizers]
  verbs: [update]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, delete]
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch, create, patch]
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch, create, patch, update, delete]
- apiGroups: [""]          # delete, for adoption: OwnerReferencesPermissionEnforcement requires it to change an owner
  resources: [secrets]
  verbs: [get, create, update, delete]
- apiGroups: [apps]
  resources: [statefulsets, deployments]
  verbs: [get, list, watch, create, patch]
- apiGroups: [apps]        # adoption: OwnerReferencesPermissionEnforcement requires this verb to change an owner
  resources: [statefulsets]
  verbs: [delete]
- apiGroups: [policy]      # update: opening one names the version that was read
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, update]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch, create, patch]
- apiGroups: [""]          # this and the next three: graph proxies that a Router has no more
  resources: [services]
  verbs: [delete]
- apiGroups: [apps]
  resources: [deployments]
  verbs: [delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [delete]
- apiGroups: [""]          # whether a store's next Pod fits once the current one has stopped
  resources: [resourcequotas]
  verbs: [list]
- apiGroups: [cert-manager.io]     # for a ControlPlane with spec.tls.issuerRef
  resources: [certificates]
  verbs: [get, create, patch]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
{{- end }}

{{- /*
Waits for the definition of a kind that discovery did not list; prints nothing.

Helm reads discovery once before it renders, and does not wait for definitions that somebody else has just made. After rendering it
reads discovery again for kinds that it does not know, so it is enough to be late: until the definition is established, and a second or
two more. A template cannot sleep, and a `lookup` of a kind that is not served is an error; so the definition is read again and again.
*/}}
{{- define "undb.awaitDefinition" }}
{{- /* Without a cluster, as in `helm template`, every lookup is empty. */}}
{{- if lookup "v1" "Namespace" "" "kube-system" }}
  {{- $name := printf "%ss.undb.io" (lower .) }}
  {{- $deadline := add (now | unixEpoch) 15 }}
  {{- range until 10000 }}
    {{- $definition := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" $name }}
    {{- if not $definition }}
      {{- fail (printf "the resource definition %s is missing: run `helm upgrade --install undb-crds charts/undb-crds --take-ownership --wait`, then this again" $name) }}
    {{- end }}
    {{- $now := now | unixEpoch | int64 }}
    {{- range dig "status" "conditions" list $definition }}
      {{- if and (eq .type "Established") (eq .status "True") }}{{ $deadline = min $deadline (add $now 2) }}{{ end }}
    {{- end }}
    {{- if ge $now $deadline }}{{ break }}{{ end }}
  {{- end }}
{{- end }}
{{- end }}
