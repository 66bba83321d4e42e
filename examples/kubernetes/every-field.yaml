# The fields of each kind, set to their defaults unless a comment says otherwise. Copy what you need.
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: undb}
spec:
  # databaseImage: localhost/undb:0.2.0    # default: none; upgrades the whole database
  # image: localhost/undb:0.1.2            # default: the operator's image when the first Pod is created
  metadata:
    replicas: 3                            # 1, 3 or 5
    storage: {size: 1Gi}                   # class: the cluster's default
    resources: {requests: {cpu: 100m, memory: 256Mi}}   # default: small requests
    # coldBackup: {secretName: undb-database, key: url}   # default: none; docs/operate/metadata-copy.md
  control: {replicas: 2}
  access: {replicas: 2}
  # tokenReview: {serviceAccountName: undb-access}   # default: none; the chart creates that ServiceAccount
  tls: {enabled: true}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain}
  tuning: {balanceReplicas: true, disconnectedSeconds: 20, downSeconds: 1800, sharesWork: false}   # sharesWork defaults to true with 3 or more control replicas
  paused: false
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: large-values}
spec:
  controlPlaneRef: {name: undb}            # default: the namespace's only ControlPlane, or undb
  replicas: 3
  engine:
    type: separated
    separation: {threshold: 1Ki}
    memory: 512Mi                          # default: the store's own
  storage: {size: 10Gi}
  resources: {limits: {memory: 2Gi}}       # default: small requests
  topology: {spread: topology.kubernetes.io/zone}
  updateStrategy: {type: RollingUpdate, maxUnavailable: 10%, onTimeout: Block}
  disruptionPolicy: {evictionWebhook: Enforce}
  replacementPolicy: {mode: Automatic, afterSeconds: 1800}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  podTemplate:                             # default: none
    metadata: {annotations: {example.com/team: storage}}
    spec:
      nodeSelector: {example.com/disk: nvme}
      tolerations: [{key: dedicated, operator: Equal, value: undb, effect: NoSchedule}]
  paused: false
---
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: undb}
spec:
  # tenants: [shop]                        # default: all tenants; see access.yaml for a complete example
  routing: {replicas: 2}
  proxy:
    replicas: 2
    tables: [default]                      # SELECT 0, SELECT 1 ...
    tls: {enabled: true}
    shutdownDelaySeconds: 3                # raise it behind a cloud load balancer
    serviceType: ClusterIP
    serviceAnnotations: {example.com/internal: "true"}   # default: none
  paused: false
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: events}
spec:
  storeCluster: large-values               # default: default
  replication: {factor: 3, minAvailable: 2}
  partitioning: {type: range}              # splitKeys: [], or {type: hash, shards: 8}
  ttlSeconds: 0
  changes: {retentionSeconds: 86400}
  quota: {bytes: 100Gi, softBytes: 80Gi, requestsPerSecond: 20000, bytesPerSecond: 200Mi}  # default: none
  deletionPolicy: Retain
