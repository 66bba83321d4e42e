# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: storeclusters.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: StoreCluster
    plural: storeclusters
    shortNames:
    - usc
    singular: storecluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.replicas
      name: Stores
      type: integer
    - jsonPath: .status.readyReplicas
      name: Stores-Ready
      type: integer
    - jsonPath: .status.updatedReplicas
      name: Updated
      type: integer
    - jsonPath: .status.shards.total
      name: Shards
      type: integer
    - jsonPath: .status.shards.degraded
      name: Degraded
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.blockedBy[0].message
      name: Blocked-By
      priority: 1
      type: string
    - jsonPath: .status.image
      name: Image
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A group of stores that have the same storage engine and volumes.
        properties:
          spec:
            description: Desired state of the StoreCluster.
            properties:
              controlPlaneRef:
                description: "Kubernetes only. The ControlPlane to use. Default: the oldest in the namespace."
                properties:
                  name:
                    description: Name of a ControlPlane in the same namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              disruptionPolicy:
                description: Kubernetes only. How evictions are handled.
                properties:
                  evictionWebhook:
                    default: Enforce
                    description: "`Enforce`: an eviction starts a graceful restart. `Off`: evictions are rejected and start nothing."
                    enum:
                    - Enforce
                    - "Off"
                    type: string
                type: object
              encryption:
                description: "Kubernetes only. Encrypts all data of the stores. Cannot be added or removed later. Default: no encryption."
                properties:
                  secretName:
                    description: |-
                      A Secret in this namespace whose entry `keys` is a key file from `undb key new`. Changes to its contents need
                      no restart.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - secretName
                type: object
              engine:
                default:
                  separation:
                    threshold: 1Ki
                  type: separated
                description: The storage engine.
                properties:
                  cache:
                    description: Where values are cached.
                    enum:
                    - page
                    - block
                    - direct
                    type: string
                  diskBytesPerSecond:
                    description: |-
                      Kubernetes only. Limit on each store's disk reads plus writes, for shared disks. At least 8Mi. Default: no
                      limit.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  memory:
                    description: |-
                      Kubernetes only. Memory for each store's caches and write buffers. Default: 40% of its memory limit, or 256Mi
                      without a limit.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  separation:
                    default:
                      threshold: 1Ki
                    description: Settings of key-value separation.
                    properties:
                      threshold:
                        default: 1Ki
                        description: >-
                          Values of at least this size are stored outside the index. At most 1Mi. A
                          change affects only new tables.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .threshold
                      message: >-
                        the threshold is too large; use at most 1Mi, or engine type lsm to keep every
                        value in the index
                      rule: quantity(string(self.threshold)).compareTo(quantity('1Mi')) <= 0
                  spaceAmplificationMax:
                    description: "Kubernetes only. Disk space allowed per live byte. A higher cap reduces wear. Default: 1.6."
                    format: double
                    maximum: 3
                    minimum: 1.3
                    type: number
                  type:
                    default: separated
                    description: |-
                      Immutable. `separated` uses key-value separation, writes values once, and suits values of 1 to 32 KB. `lsm`
                      suits values of a few bytes. `device` is `separated` on a raw block device. `sled` is experimental.
                    enum:
                    - separated
                    - lsm
                    - sled
                    - device
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        the engine cannot be changed; create another StoreCluster and move the tables
                        there
                      rule: self == oldSelf
                type: object
                x-kubernetes-validations:
                - fieldPath: .memory
                  message: this is too little memory for a store to run; use 16Mi or more
                  rule: "!has(self.memory) || quantity(string(self.memory)).compareTo(quantity('16Mi')) >= 0"
                - fieldPath: .diskBytesPerSecond
                  message: this rate is too slow to write a large value in time; use 8Mi or more
                  rule: "!has(self.diskBytesPerSecond) || quantity(string(self.diskBytesPerSecond)).compareTo(quantity('8Mi')) >= 0"
                - fieldPath: .spaceAmplificationMax
                  message: use a factor from 1.3 to 3
                  rule: "!has(self.spaceAmplificationMax) || (double(self.spaceAmplificationMax) >= 1.3 && double(self.spaceAmplificationMax) <= 3.0)"
              image:
                description: "Kubernetes only. Container image. Default: the ControlPlane's image when the first store started."
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              paused:
                description: "Kubernetes only. Stops the operator from starting new changes. Default: false."
                type: boolean
              persistentVolumeClaimRetentionPolicy:
                description: Kubernetes only. Retention of the stores' volumes.
                properties:
                  whenDeleted:
                    default: Retain
                    description: Whether volumes are kept when the StoreCluster is deleted.
                    enum:
                    - Retain
                    - Delete
                    type: string
                  whenScaled:
                    default: Retain
                    description: Whether a store's volume is kept after a scale-down.
                    enum:
                    - Retain
                    - Delete
                    type: string
                type: object
              planning:
                description: "Lets capacity plans change `replicas`. Default: plans never scale the StoreCluster."
                properties:
                  costPerStore:
                    description: |-
                      The cost of one store, as a whole number in any unit. Tables are moved to save cost only between StoreClusters
                      that state one.
                    format: int64
                    minimum: 1
                    type: integer
                  maxReplicas:
                    description: The most stores.
                    format: int64
                    maximum: 1000
                    minimum: 1
                    type: integer
                  minReplicas:
                    description: The fewest stores.
                    format: int64
                    maximum: 1000
                    minimum: 1
                    type: integer
                required:
                - maxReplicas
                - minReplicas
                type: object
                x-kubernetes-validations:
                - fieldPath: .minReplicas
                  message: minReplicas must not exceed maxReplicas
                  rule: self.minReplicas <= self.maxReplicas
              podTemplate:
                description: Kubernetes only. Additions to the Pods.
                properties:
                  metadata:
                    default: {}
                    description: Labels and annotations.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Extra annotations. The operator's own take precedence.
                        maxProperties: 64
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        description: Extra labels. The operator's own take precedence.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: >-
                            labels that begin with undb.io/ are reserved for the operator; use another
                            prefix
                          rule: self.all(k, !k.startsWith('undb.io/'))
                    type: object
                  spec:
                    default: {}
                    description: |-
                      Fields of a Pod spec, such as nodeSelector, tolerations or containers. Backups and Restores allow only
                      scheduling and security fields.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              replacementPolicy:
                description: Kubernetes only. When a lost store is replaced.
                properties:
                  afterSeconds:
                    default: 1800
                    description: >-
                      How long a node must be NotReady or deleted before its store counts as lost.
                      Cordoning does not count.
                    format: int64
                    maximum: 604800
                    minimum: 60
                    type: integer
                  mode:
                    default: Automatic
                    description: "`Automatic`: the operator replaces a lost store. `Manual`: you set `offline: true` on the Store."
                    enum:
                    - Automatic
                    - Manual
                    type: string
                type: object
              replicas:
                default: 3
                description: >-
                  Number of stores. Outside Kubernetes you start them yourself, and too few are
                  reported as InsufficientStores.
                format: int64
                maximum: 1000
                minimum: 1
                type: integer
              resources:
                description: Kubernetes only. CPU and memory of each store.
                properties:
                  limits:
                    additionalProperties:
                      description: An amount, for example 500m or 4Gi.
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                      x-kubernetes-int-or-string: true
                    description: Resource limits.
                    maxProperties: 8
                    type: object
                  requests:
                    additionalProperties:
                      description: An amount, for example 500m or 4Gi.
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                      x-kubernetes-int-or-string: true
                    description: "Resource requests, for example `{cpu: \"1\", memory: 2Gi}`."
                    maxProperties: 8
                    type: object
                type: object
                x-kubernetes-validations:
                - message: >-
                    a request must not be greater than its limit; raise the limit or lower the
                    request
                  rule: "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)"
                - message: >-
                    no container can start with this memory limit; use a unit such as Mi or Gi (the
                    suffix m means thousandths of a byte)
                  rule: "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0"
              settings:
                description: >-
                  Kubernetes only. Settings of the stores, as `undb run store --print-config`
                  lists them.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              storage:
                default:
                  size: 10Gi
                description: The volumes of each store.
                properties:
                  cache:
                    description: "Kubernetes only. A cache of index blocks and values on an ephemeral volume. Default: none."
                    properties:
                      class:
                        description: "StorageClass. Default: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      inMemory:
                        description: "Keeps the cache in memory, within the store's memory limit, instead of on a volume. Default: false."
                        type: boolean
                      size:
                        description: Cache size, at least 16Mi.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .size
                      message: this is not a size; write it without a B, as in 10Gi or 10G
                      rule: isQuantity(string(self.size))
                    - fieldPath: .size
                      message: the cache is too small; use 16Mi or more
                      rule: "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('16Mi')) >= 0"
                  class:
                    description: "Kubernetes only. StorageClass. Default: the cluster's default."
                    maxLength: 253
                    minLength: 1
                    type: string
                  device:
                    description: >-
                      Kubernetes only. The block volume of engine type `device`, which holds the log,
                      index and values.
                    properties:
                      class:
                        description: "StorageClass. Default: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        description: Volume size, at least 256Mi. It can grow but not shrink.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        the log, values and device volumes cannot be added, removed or given another
                        StorageClass; create another StoreCluster
                      rule: >-
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                    - fieldPath: .size
                      message: this is not a size; write it without a B, as in 10Gi or 10G
                      rule: isQuantity(string(self.size))
                    - fieldPath: .size
                      message: this volume is too small for a store; use 256Mi or more
                      rule: "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0"
                  log:
                    description: "Kubernetes only. A volume for the write-ahead log, on a disk with fast syncs. Default: the main volume."
                    properties:
                      class:
                        description: "StorageClass. Default: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        description: Volume size, at least 256Mi. It can grow but not shrink.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        the log, values and device volumes cannot be added, removed or given another
                        StorageClass; create another StoreCluster
                      rule: >-
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                    - fieldPath: .size
                      message: this is not a size; write it without a B, as in 10Gi or 10G
                      rule: isQuantity(string(self.size))
                    - fieldPath: .size
                      message: this volume is too small for a store; use 256Mi or more
                      rule: "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0"
                  size:
                    default: 10Gi
                    description: Kubernetes only. Size of each store's main volume. It can grow but not shrink.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  values:
                    description: "Kubernetes only. A volume for values that have left the log. Default: the main volume."
                    properties:
                      class:
                        description: "StorageClass. Default: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        description: Volume size, at least 256Mi. It can grow but not shrink.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        the log, values and device volumes cannot be added, removed or given another
                        StorageClass; create another StoreCluster
                      rule: >-
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                    - fieldPath: .size
                      message: this is not a size; write it without a B, as in 10Gi or 10G
                      rule: isQuantity(string(self.size))
                    - fieldPath: .size
                      message: this volume is too small for a store; use 256Mi or more
                      rule: "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0"
                type: object
                x-kubernetes-validations:
                - fieldPath: .size
                  message: this is not a size; write it without a B, as in 10Gi or 10G
                  rule: isQuantity(string(self.size))
                - fieldPath: .size
                  message: the volume is too small for a log of several segments; use 256Mi or more
                  rule: "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0"
                - fieldPath: .class
                  message: >-
                    the StorageClass cannot be changed, because stores keep their volumes; create
                    another StoreCluster
                  rule: >-
                    has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                    oldSelf.class)
                - message: >-
                    the log, values and device volumes cannot be added, removed or given another
                    StorageClass; create another StoreCluster
                  rule: has(self.log) == has(oldSelf.log) && has(self.values) == has(oldSelf.values)
                - message: a device also holds the log and values; remove storage.log and storage.values
                  rule: "!has(self.device) || (!has(self.log) && !has(self.values))"
              topology:
                description: Kubernetes only. How Pods are spread across nodes.
                properties:
                  spread:
                    default: topology.kubernetes.io/zone
                    description: |-
                      The node label across whose values stores are spread evenly. A shard's replicas are placed in different values
                      while there are enough.
                    maxLength: 316
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        must be a node label key, for example topology.kubernetes.io/zone or
                        kubernetes.io/hostname
                      rule: >-
                        self.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$')
                type: object
              updateStrategy:
                description: Kubernetes only. How changes to Pods are rolled out.
                properties:
                  maxUnavailable:
                    description: A number or percentage of stores, for example 3 or 10%.
                    maxLength: 32
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: use a number of stores (1 or more) or a percentage (1% to 100%)
                      rule: string(self).matches('^([1-9][0-9]{0,5}|([1-9][0-9]?|100)%)$')
                  onTimeout:
                    default: Block
                    description: "Has no effect: a rolling update never times out, and waits for the availability gate."
                    enum:
                    - Block
                    type: string
                  type:
                    default: RollingUpdate
                    description: "`RollingUpdate`: the operator restarts stores in waves. `OnDelete`: a store restarts when its Pod is evicted."
                    enum:
                    - RollingUpdate
                    - OnDelete
                    type: string
                type: object
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: >-
                stores cannot move to another ControlPlane, because their data belongs to this
                one; create another StoreCluster
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
            - fieldPath: .storage.device
              message: engine type device and storage.device require each other; set both or neither
              rule: (self.engine.type == 'device') == has(self.storage.device)
            - fieldPath: .storage.cache.size
              message: >-
                an in-memory cache counts toward the container's memory limit; use at most half
                of the limit
              rule: "!has(self.storage.cache) || !has(self.storage.cache.inMemory) || !self.storage.cache.inMemory || !isQuantity(string(self.storage.cache.size)) || !has(self.resources) || !has(self.resources.limits) || !('memory' in self.resources.limits) || quantity(string(self.storage.cache.size)).add(quantity(string(self.storage.cache.size))).compareTo(quantity(string(self.resources.limits['memory']))) <= 0"
            - fieldPath: .engine.memory
              message: >-
                engine.memory must be less than the container's memory limit, or the store is
                OOM-killed; leave about half of the limit for connections and the log
              rule: "!has(self.engine.memory) || !has(self.resources) || !has(self.resources.limits) || !('memory' in self.resources.limits) || quantity(string(self.engine.memory)).isLessThan(quantity(string(self.resources.limits['memory'])))"
            - fieldPath: .encryption
              message: >-
                encryption cannot be enabled or disabled after creation; create another
                StoreCluster and move the tables there
              rule: has(self.encryption) == has(oldSelf.encryption)
            - fieldPath: .engine.type
              message: engine type sled does not support encryption; use another engine
              rule: "!has(self.encryption) || self.engine.type != 'sled'"
          status:
            description: Observed state of the StoreCluster.
            properties:
              activeLeases:
                description: Disruption leases (permissions to stop stores) that are currently held.
                items:
                  description: "A disruption lease: a permission to stop stores."
                  properties:
                    expiresAt:
                      description: When the lease expires unless renewed.
                      format: date-time
                      type: string
                    holder:
                      description: The holder of the lease.
                      type: string
                    kind:
                      description: RESTART, REMOVE or REPLACE.
                      type: string
                    leaseId:
                      description: The lease's id in the control plane.
                      format: int64
                      minimum: 0
                      type: integer
                    phase:
                      description: Phase of the disruption.
                      type: string
                    stores:
                      description: Names of the Stores.
                      items:
                        type: string
                      type: array
                  type: object
                maxItems: 16
                type: array
              availableReplicas:
                description: Stores that are serving and not being drained.
                format: int64
                minimum: 0
                type: integer
              blockedBy:
                description: The first ten reasons that block the next step.
                items:
                  description: One reason that blocks the next step.
                  properties:
                    message:
                      description: The current state and what is required.
                      type: string
                    range:
                      description: The shard's key range.
                      type: string
                    reason:
                      description: Machine-readable reason, such as TooFewVoters.
                      type: string
                    shard:
                      description: The blocking shard, if any.
                      format: int64
                      minimum: 0
                      type: integer
                    since:
                      description: When the block started.
                      format: date-time
                      type: string
                    table:
                      description: The shard's table.
                      type: string
                  type: object
                maxItems: 10
                type: array
              conditions:
                description: >-
                  Ready, Available, Progressing, Degraded, DisruptionAllowed, DisruptionBlocked,
                  VolumesReady, InUse, Reconciling, Stalled.
                items:
                  description: One aspect of the object's state.
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
                      type: string
                    message:
                      description: Human-readable explanation, with any action to take.
                      type: string
                    observedGeneration:
                      description: The spec generation that the condition describes.
                      format: int64
                      type: integer
                    reason:
                      description: Machine-readable reason for the status.
                      type: string
                    status:
                      description: True, False or Unknown.
                      type: string
                    type:
                      description: Type of the condition.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              currentRevision:
                description: The Pod template before the current rolling update.
                type: string
              image:
                description: The image in use.
                type: string
              initialVolumeBytes:
                additionalProperties:
                  format: int64
                  minimum: 0
                  type: integer
                description: The size in bytes that the spec first gave each volume.
                type: object
              message:
                description: Summary of the current state.
                type: string
              nextOrdinal:
                description: The ordinal of the next new store.
                format: int64
                minimum: 0
                type: integer
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
              offlineReplicas:
                description: Stores that are being removed.
                format: int64
                minimum: 0
                type: integer
              readyReplicas:
                description: "Stores whose Pod is Ready: every shard has caught up since it started."
                format: int64
                minimum: 0
                type: integer
              replicas:
                description: Number of stores.
                format: int64
                minimum: 0
                type: integer
              selector:
                description: Label selector of the store Pods.
                type: string
              shards:
                description: Counts of the shards on these stores.
                properties:
                  available:
                    description: Shards with a majority of replicas caught up.
                    format: int64
                    minimum: 0
                    type: integer
                  degraded:
                    description: Shards that are missing a replica.
                    format: int64
                    minimum: 0
                    type: integer
                  total:
                    description: All shards.
                    format: int64
                    minimum: 0
                    type: integer
                  unavailable:
                    description: Shards without a quorum.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
              smallestVolumeSizes:
                additionalProperties:
                  maxLength: 32
                  pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                  x-kubernetes-int-or-string: true
                description: |-
                  The size of the smallest `data`, `log`, `values` and `device` volume, or 0 if none is bound. A size in the spec can be
                  lowered to this size.
                type: object
              updateRevision:
                description: The Pod template that stores are updated to.
                type: string
              updatedReplicas:
                description: Stores whose Pod matches the spec.
                format: int64
                minimum: 0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must be 1 to 40 characters from a-z, 0-9 and -, begin with a
            letter and end with a letter or digit; Pod and Service names are derived from it
          rule: >-
            self.metadata.name.size() <= 40 &&
            self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - fieldPath: .spec.storage.size
          message: >-
            a volume cannot shrink; keep at least the size in status.smallestVolumeSizes,
            or create another StoreCluster with smaller volumes
          rule: "!has(self.spec.storage) || !has(oldSelf.spec.storage) || !has(self.spec.storage) || !has(oldSelf.spec.storage) || !isQuantity(string(self.spec.storage.size)) || quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0 || (has(oldSelf.status) && has(oldSelf.status.smallestVolumeSizes) && 'data' in oldSelf.status.smallestVolumeSizes && quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.status.smallestVolumeSizes['data']))) >= 0)"
        - fieldPath: .spec.storage.log.size
          message: >-
            a volume cannot shrink; keep at least the size in status.smallestVolumeSizes,
            or create another StoreCluster with smaller volumes
          rule: "!has(self.spec.storage) || !has(oldSelf.spec.storage) || !has(self.spec.storage.log) || !has(oldSelf.spec.storage.log) || !isQuantity(string(self.spec.storage.log.size)) || quantity(string(self.spec.storage.log.size)).compareTo(quantity(string(oldSelf.spec.storage.log.size))) >= 0 || (has(oldSelf.status) && has(oldSelf.status.smallestVolumeSizes) && 'log' in oldSelf.status.smallestVolumeSizes && quantity(string(self.spec.storage.log.size)).compareTo(quantity(string(oldSelf.status.smallestVolumeSizes['log']))) >= 0)"
        - fieldPath: .spec.storage.values.size
          message: >-
            a volume cannot shrink; keep at least the size in status.smallestVolumeSizes,
            or create another StoreCluster with smaller volumes
          rule: "!has(self.spec.storage) || !has(oldSelf.spec.storage) || !has(self.spec.storage.values) || !has(oldSelf.spec.storage.values) || !isQuantity(string(self.spec.storage.values.size)) || quantity(string(self.spec.storage.values.size)).compareTo(quantity(string(oldSelf.spec.storage.values.size))) >= 0 || (has(oldSelf.status) && has(oldSelf.status.smallestVolumeSizes) && 'values' in oldSelf.status.smallestVolumeSizes && quantity(string(self.spec.storage.values.size)).compareTo(quantity(string(oldSelf.status.smallestVolumeSizes['values']))) >= 0)"
        - fieldPath: .spec.storage.device.size
          message: >-
            a volume cannot shrink; keep at least the size in status.smallestVolumeSizes,
            or create another StoreCluster with smaller volumes
          rule: "!has(self.spec.storage) || !has(oldSelf.spec.storage) || !has(self.spec.storage.device) || !has(oldSelf.spec.storage.device) || !isQuantity(string(self.spec.storage.device.size)) || quantity(string(self.spec.storage.device.size)).compareTo(quantity(string(oldSelf.spec.storage.device.size))) >= 0 || (has(oldSelf.status) && has(oldSelf.status.smallestVolumeSizes) && 'device' in oldSelf.status.smallestVolumeSizes && quantity(string(self.spec.storage.device.size)).compareTo(quantity(string(oldSelf.status.smallestVolumeSizes['device']))) >= 0)"
    selectableFields:
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
