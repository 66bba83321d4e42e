# The registry of both images, for example registry.example/team. Empty: `localhost`, where `images/build --kind` loads them.
# It has no effect on an image whose `repository` is set to something else than the default.
imageRegistry: ""
# Pull Secrets for the operator and for every Pod that it creates, as in a Pod: [{name: my-registry}].
# They must exist in each namespace that has a database. A resource's podTemplate can name others.
imagePullSecrets: []

# The image of all roles where a resource names none. A resource keeps the image that it began with:
# changing it here, or upgrading this chart, restarts no store. Set spec.image to change a version.
image:
  repository: localhost/undb
  tag: ""                        # default: the chart's appVersion
  pullPolicy: IfNotPresent       # of the helm test's Pods

operator:
  image:
    repository: localhost/undb-operator
    tag: ""                      # default: the chart's appVersion
    pullPolicy: IfNotPresent
  imagePullSecrets: []           # for the operator alone, in addition to those above
  replicas: 2                    # one leads, all answer evictions
  leaseSeconds: 15               # how long the others wait for a leader that has gone silent, 3 to 300
  # Namespaces to look after; empty: that of the release. Rights are given in these only, and among them is to
  # read and write Secrets. ["*"]: all namespaces, those that come later too.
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
  extraEnv: []                   # as in a container

# `kubectl drain` of a node with stores: the webhook begins a restart in order and names the shards it
# waits for. Without it the budgets still refuse, and nothing begins.
evictionWebhook:
  enabled: true

# Refuses the deletion of a Store that still holds data and of a StoreCluster or ControlPlane with Tables, and
# changes of what only the operator writes.
admissionPolicy:
  enabled: true

# Pods log in to the first database with the tokens of their ServiceAccounts. For that its access Pods get a ServiceAccount,
# NAME-access, that may create TokenReviews and nothing else.
tokenReview:
  enabled: true

networkPolicy:
  enabled: true

# A first database in the namespace of the release. `helm uninstall` keeps its resources, and a later install
# takes them over as they are. `spec` takes what the resource takes: docs/crds.md.
controlPlane:
  create: true
  name: undb
  # Requests, here and below: without them the kubelet evicts these Pods first when memory is short, and asks
  # neither a budget nor the gate.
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
  spec: {}
table:
  create: true
  name: default
  spec: {}
