{{- /*
The resources of the first database have several writers: this chart, `kubectl scale`, autoscalers and table moves.
The rule is that an upgrade changes a field only if its value has changed. See "How upgrades treat the database" in charts/README.md.

`undb.database` takes (list ROOT RESULT), and sets these keys of RESULT:
  resources    a list of {kind, name, spec, requested, isServed}. `requested` is the spec according to the values alone.
  kept         the fields that are rendered with their live value, because it differs from an unchanged chart value.
  proxyHasTls  whether the clients of the Router's proxies must use TLS.
  followsLive  whether this or an earlier manifest of the release contains such a field.
*/}}
{{- define "undb.database" }}
{{- $root := first . }}
{{- $result := last . }}
{{- $values := $root.Values }}
{{- $ns := $root.Release.Namespace }}

{{- /*
Helm 3 upgrades a custom resource by sending only the difference between two manifests, which already follows the rule. It needs
live values only if the previous manifest has some. Helm 4 sends the whole manifest, and so does `helm install --take-ownership`.
*/}}
{{- $followedLive := not (empty (lookup "v1" "ConfigMap" $ns "undb-operator-kept-fields")) }}
{{- $sendsDifference := and $root.Release.IsUpgrade (hasPrefix "v3." $root.Capabilities.HelmVersion.Version) }}
{{- $state := dict "kept" list }}

{{- $ref := dict "controlPlaneRef" (dict "name" $values.controlPlane.name) }}
{{- $resources := list }}
{{- range list
  (dict "kind" "ControlPlane" "of" $values.controlPlane "add" dict)
  (dict "kind" "StoreCluster" "of" $values.storeCluster "add" $ref)
  (dict "kind" "Router" "of" $values.router "add" (merge (dict "proxy" dict) $ref))
  (dict "kind" "Table" "of" $values.table "add" (merge (dict "storeCluster" $values.storeCluster.name) $ref)) }}
  {{- if not .of.create }}{{ continue }}{{ end }}
  {{- $isServed := $root.Capabilities.APIVersions.Has (print "undb.io/v1alpha1/" .kind) }}
  {{- $live := dict }}
  {{- if $isServed }}{{ $live = lookup "undb.io/v1alpha1" .kind $ns .of.name }}{{ end }}
  {{- $recorded := dig "metadata" "annotations" "undb.io/chart-spec" "" $live }}
  {{- $previous := $recorded | default "{}" | fromJson }}
  {{- $requested := merge (deepCopy (.of.spec | default dict)) (deepCopy .add) }}

  {{- /* Adding or changing tokenReview restarts Pods, so an existing ControlPlane keeps what it has. */}}
  {{- if and (eq .kind "ControlPlane") ($values.tokenReview).enabled (not $requested.tokenReview) }}
    {{- $review := dict "serviceAccountName" (print .of.name "-access") }}
    {{- if $live }}{{ $review = $live.spec.tokenReview }}{{ end }}
    {{- if $review }}{{ $_ := set $requested "tokenReview" $review }}{{ end }}
  {{- end }}

  {{- /* An existing ControlPlane gets a planner only on request, because its image may not have that role. */}}
  {{- if eq .kind "ControlPlane" }}
    {{- $planner := toString ($values.planner).enabled }}
    {{- if eq $planner "false" }}
      {{- $_ := unset $requested "planner" }}
    {{- else if and (not (hasKey $requested "planner")) (or (eq $planner "true") (not $live) (hasKey $previous "planner")) }}
      {{- $_ := set $requested "planner" dict }}
    {{- end }}
  {{- end }}

  {{- /*
  A field that is not rendered cannot be reverted, even by a tool that has no `lookup`. So these fields are left out while they
  equal the CRD's default. Once a field has been rendered it stays, because Helm 3 would reset a field that disappears.
  Charts before the annotation rendered all of them.
  */}}
  {{- if or (not $live) $recorded }}
    {{- if eq .kind "StoreCluster" }}
      {{- if and (eq (toJson $requested.replicas) "3") (not $previous.replicas) }}{{ $_ := unset $requested "replicas" }}{{ end }}
      {{- if and (eq (toString ($requested.storage).size) "10Gi") (not ($previous.storage).size) }}{{ $_ := unset $requested.storage "size" }}{{ end }}
    {{- else if and (eq .kind "Table") (eq $requested.storeCluster "default") (not (.of.spec).storeCluster) (not $previous.storeCluster) }}
      {{- $_ := unset $requested "storeCluster" }}
    {{- end }}
  {{- end }}

  {{- $spec := deepCopy $requested }}
  {{- if and $live (or $followedLive (not $sendsDifference)) }}
    {{- $owners := dict "helm" dict "others" dict }}
    {{- range $live.metadata.managedFields }}
      {{- $_ := merge (get $owners (contains "helm" (.manager | default "") | ternary "helm" "others")) (deepCopy (dig "fieldsV1" "f:spec" dict .)) }}
    {{- end }}
    {{- include "undb.keepLiveFields" (dict "spec" $spec "live" $live.spec "previous" $previous "isRecorded" (not (empty $recorded))
      "helm" $owners.helm "others" $owners.others "path" (printf "%s/%s spec" (lower .kind) .of.name) "state" $state) }}
  {{- end }}
  {{- /* Unless a spec sets it, running proxies keep their mode. An earlier operator reports only an endpoint, and means plaintext. */}}
  {{- if eq .kind "Router" }}
    {{- $isNew := empty (dig "status" "endpoint" "" $live) }}
    {{- $running := dig "status" "proxyTls" (and $isNew (dig "tls" "enabled" true $values.controlPlane.spec)) $live }}
    {{- $_ := set $result "proxyHasTls" (dig "proxy" "tls" "enabled" (dig "spec" "proxy" "tls" "enabled" $running $live) $spec) }}
  {{- end }}
  {{- $resources = append $resources (dict "kind" .kind "name" .of.name "spec" $spec "requested" $requested "isServed" $isServed) }}
{{- end }}
{{- $_ := set $result "resources" $resources }}
{{- $_ := set $result "kept" $state.kept }}
{{- $_ := set $result "followsLive" (or $followedLive (not (empty $state.kept))) }}
{{- end }}

{{- /*
A three-way merge of one level of a spec. Each field of `spec` whose value equals that in `previous` takes its state from `live`.
A list is one field. If `previous` is not recorded, a field counts as unchanged when only `others` own it, and `helm` does not:
both are sets of managed fields.
*/}}
{{- define "undb.keepLiveFields" }}
{{- $at := . }}
{{- range $key, $value := .spec }}
  {{- $path := print $at.path "." $key }}
  {{- $field := print "f:" $key }}
  {{- $live := get $at.live $key }}
  {{- $previous := get $at.previous $key }}
  {{- if and (kindIs "map" $value) (kindIs "map" $live) }}
    {{- include "undb.keepLiveFields" (dict "spec" $value "live" $live "previous" (kindIs "map" $previous | ternary $previous dict)
      "isRecorded" $at.isRecorded "helm" (dig $field dict $at.helm) "others" (dig $field dict $at.others) "path" $path "state" $at.state) }}
    {{- continue }}
  {{- end }}
  {{- $isUnchanged := and (hasKey $at.others $field) (not (hasKey $at.helm $field)) }}
  {{- if $at.isRecorded }}{{ $isUnchanged = and (hasKey $at.previous $key) (eq (toJson $previous) (toJson $value)) }}{{ end }}
  {{- if not $isUnchanged }}{{ continue }}{{ end }}
  {{- if not (hasKey $at.live $key) }}
    {{- $_ := unset $at.spec $key }}
    {{- $_ := set $at.state "kept" (append $at.state.kept (printf "%s is not set; the values say %s" $path (toJson $value))) }}
  {{- else if ne (toJson $live) (toJson $value) }}
    {{- $_ := set $at.spec $key $live }}
    {{- $_ := set $at.state "kept" (append $at.state.kept (printf "%s is %s; the values say %s" $path (toJson $live) (toJson $value))) }}
  {{- end }}
{{- end }}
{{- end }}
