# The registry of both images, for example registry.example/team. Empty: `localhost`, where `images/build --kind` loads them.
# It has no effect on an image whose `repository` is set to anything other than its default.
imageRegistry: ""
# Pull Secrets for the operator and for every Pod that it creates, as in a Pod: [{name: my-registry}].
# They must exist in each namespace that has a database. A resource's podTemplate can name others.
imagePullSecrets: []
# Labels for the objects of this chart and for those that the operator creates, for example {app.kubernetes.io/part-of: shop}.
commonLabels: {}

# OpenShift assigns user and group IDs itself. With this switch, neither the chart nor the operator sets any.
openshift:
  enabled: false

# The PriorityClass of stores and metadata members, unless a resource's podTemplate names another. It keeps Pods of a
# lower priority from preempting them, which would bypass the PodDisruptionBudgets and the availability gate.
priorityClass:
  create: true                   # undb-data-NAMESPACE, with the value 1000000; `helm uninstall` keeps it
  name: ""                       # an existing class to use instead; then none is created

# The default image for resources that set none. A resource keeps the image that it started with, so changing this
# value or upgrading the chart restarts no store. To upgrade, set controlPlane.spec.databaseImage.
image:
  repository: localhost/undb
  tag: ""                        # default: the chart's appVersion
  pullPolicy: IfNotPresent       # for the Pods of `helm test`

operator:
  image:
    repository: localhost/undb-operator
    tag: ""                      # default: the chart's appVersion
    pullPolicy: IfNotPresent
  imagePullSecrets: []           # for the operator alone, in addition to those above
  replicas: 2                    # one is the leader; all serve the eviction webhook
  leaseSeconds: 15               # how long until an unresponsive leader is replaced, 3 to 300
  # Namespaces to watch. Empty means the release's namespace, and ["*"] means all namespaces, including future ones.
  # The operator can change objects only in these namespaces. Its permissions there include reading and writing Secrets.
  watchNamespaces: []
  log: info,kube=warn            # for example info,undb_operator=debug
  logFormat: json                # json or text
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  # Each field replaces that of the default context, which meets the Pod Security level `restricted`. Null removes a field.
  podSecurityContext: {}
  securityContext: {}
  serviceAccount:
    annotations: {}
  extraEnv: []                   # same format as `env` of a container

# Lets the namespaces that a Tenant lists have Tables in its database. See docs/operate/teams.md. The operator can then
# read and update the Tables of all namespaces, and write one ConfigMap per database there, but gets no access to their
# Secrets. Delete the teams' Tables before you disable this, because only the operator removes their finalizers.
teams:
  enabled: false
  controlPlanes: []              # the names of the ControlPlanes that teams use; default: controlPlane.name

# The Pods of `helm test`. They take imagePullSecrets, tolerations and nodeSelector from controlPlane.spec.podTemplate.
tests:
  podLabels: {}
  podSecurityContext: {}         # as for the operator
  securityContext: {}
  resources:
    requests: {cpu: 10m, memory: 32Mi}

# When `kubectl drain` evicts a store, the webhook starts a graceful restart and reports the shards that it waits
# for. Without the webhook, the PodDisruptionBudgets still reject the eviction, and no restart begins.
evictionWebhook:
  enabled: true

# What refuses the eviction of a store until the availability gate allows it. See docs/operate/managed-kubernetes.md.
#   Permissive  The webhook. The stores' PodDisruptionBudgets allow a disruption, which AKS requires for an upgrade. While
#               the operator is down, no Pod in the watched namespaces whose name ends in -NUMBER can be evicted.
#   Blocking    The budgets, which allow no disruption until the gate agrees.
#   auto        An upgrade keeps the mode. `helm install` chooses Permissive, unless the operator has one replica or watches
#               all namespaces, or the webhook or admissionPolicy is disabled. `helm template` chooses Blocking.
disruptionBudgets: auto

# Lets Cluster Autoscaler and Karpenter remove the nodes of stores, and implies permissive budgets. Read "Node autoscalers"
# in docs/operate/operate-on-kubernetes.md first.
nodeAutoscaling:
  enabled: false

# If the operator's Pod has an IPv6 address, all processes listen on both IP families. Disable this if IPv6 is turned off
# on some nodes of a dual-stack cluster.
ipv6:
  enabled: true

# Rejects deleting a Store that still holds data, deleting a StoreCluster or ControlPlane that has Tables, and
# changing fields that only the operator writes. Without it, deleting another watched namespace can hang on finalizers.
admissionPolicy:
  enabled: true

# Lets Pods log in to the initial database with their ServiceAccount tokens. The database's access Pods get a
# ServiceAccount, NAME-access, whose only permission is to create TokenReviews.
tokenReview:
  enabled: true
  serviceAccount:
    annotations: {}

networkPolicy:
  enabled: true

# The planner of the initial database, which records usage history, proposes capacity plans and serves the web console.
# With `auto`, a new database gets one, and an existing database keeps what it has, because its image may be too old to
# run a planner. Set the Pod's resources and the approval policy in controlPlane.spec.planner.
planner:
  enabled: auto                  # auto, true or false

# See docs/operate/monitoring.md. `podMonitor` and `rules` need the Prometheus Operator, and cover the watched namespaces.
monitoring:
  podMonitor:
    enabled: false
    labels: {}                   # what your Prometheus selects, for example {release: kube-prometheus-stack}
    interval: 15s                # with a longer interval, an outage can take more than two minutes to page
  rules:
    enabled: false
    labels: {}                   # as for podMonitor
    disabled: []                 # alerts to leave out, for example [UndbBackupStale]
    runbookUrl: ""               # the address of your copy of docs/operate/alerts.md, for the links in alerts
  # A ConfigMap for Grafana's dashboard sidecar. Enable it in only one release per Grafana.
  dashboards:
    enabled: false
    namespace: ""                # default: the release's namespace
    labels: {}                   # in addition to grafana_dashboard: "1"
    annotations: {}              # for example {grafana_folder: UNDB}

# An initial database in the release's namespace. `helm uninstall` keeps its resources, and a later install adopts
# them. Each `spec` has the fields of its resource: see docs/reference/crds.md. An upgrade changes a field only if its
# value here has changed, so it does not undo `kubectl scale` or a table move.
controlPlane:
  create: true
  name: undb
  # Request the memory that these Pods use, here and below. Otherwise the kubelet evicts them first under memory
  # pressure, and bypasses both the PodDisruptionBudgets and the availability gate.
  spec:
    metadata:
      resources: {requests: {cpu: 50m, memory: 128Mi}}
storeCluster:
  create: true
  name: default
  spec:
    replicas: 3
    storage: {size: 10Gi}
    resources: {requests: {cpu: 100m, memory: 512Mi}}
router:
  create: true
  name: undb
  # Behind a cloud load balancer, give it time to deregister a proxy: {proxy: {shutdownDelaySeconds: 150}}.
  spec: {}
table:
  create: true
  name: default
  spec: {}
