# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: tables.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: Table
    plural: tables
    shortNames:
    - utb
    singular: table
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.shards.total
      name: Shards
      type: integer
    - jsonPath: .status.shards.available
      name: Available
      type: integer
    - jsonPath: .spec.replication.factor
      name: Copies
      type: integer
    - jsonPath: .spec.storeCluster
      name: Stores
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.migration.percent
      name: Moved-%
      priority: 1
      type: integer
    - jsonPath: .status.migration.secondsLeft
      name: Move-Seconds-Left
      priority: 1
      type: integer
    - jsonPath: .status.conditions[?(@.type=="ThreeTwoOne")].reason
      name: 3-2-1
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A table of records addressed by hash key and sort key, divided into shards that
          are replicated across stores.
        properties:
          spec:
            description: Desired state of the Table.
            properties:
              changes:
                description: "Records the table's changes, so that clients can read them as a stream. Default: changes are not recorded."
                properties:
                  retentionSeconds:
                    default: 86400
                    description: |-
                      How long a reader can pause and still resume, from one hour to one year. A deleted record leaves a tombstone
                      for this long.
                    format: int64
                    maximum: 31536000
                    minimum: 3600
                    type: integer
                type: object
              controlPlaneRef:
                description: |-
                  Kubernetes only. The ControlPlane to use. Its `namespace` selects a database whose Tenant lists this Table's
                  namespace. Default: the oldest in the namespace.
                properties:
                  name:
                    description: Name of the ControlPlane.
                    maxLength: 40
                    minLength: 1
                    type: string
                  namespace:
                    description: "Namespace of the ControlPlane. Immutable. Default: the Table's namespace."
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              deletionPolicy:
                default: Retain
                description: |-
                  When the Table is deleted, `Retain` keeps its data recoverable for seven days, and `Delete` removes it
                  immediately.
                enum:
                - Retain
                - Delete
                type: string
              literalKeys:
                description: |-
                  Has no effect, except that it stores keys with a `{hash tag}` under their names in a table that is created
                  before an upgrade from version 0.1.2 is finalized. Immutable.
                type: boolean
                x-kubernetes-validations:
                - message: >-
                    the naming of a Table's keys cannot be changed; create another Table and import
                    into it
                  rule: self == oldSelf
              partitioning:
                default:
                  type: range
                description: How keys are distributed across shards. Immutable.
                properties:
                  shards:
                    description: |-
                      For `hash`, the initial number of equal shards, 1 to 1024. Default: 1 for a new table, or 8 if it cannot split. An
                      existing table keeps its number.
                    format: int64
                    maximum: 1024
                    minimum: 1
                    type: integer
                  splitKeys:
                    description: "For `range`, the hash keys at which shards begin, in ascending order. Default: one shard."
                    items:
                      maxLength: 1024
                      minLength: 1
                      type: string
                    maxItems: 1023
                    type: array
                    x-kubernetes-list-type: set
                    x-kubernetes-validations:
                    - message: the keys are not in byte order; sort them
                      rule: self.isSorted()
                  type:
                    default: range
                    description: "`range` keeps keys in order, which allows prefix scans. `hash` distributes keys evenly."
                    enum:
                    - range
                    - hash
                    type: string
                type: object
                x-kubernetes-validations:
                - message: >-
                    the partitioning of a Table cannot be changed; create another Table and import
                    into it
                  rule: "self.type == oldSelf.type && (has(self.splitKeys) ? self.splitKeys : []) == (has(oldSelf.splitKeys) ? oldSelf.splitKeys : []) && (!has(self.shards) || !has(oldSelf.shards) || self.shards == oldSelf.shards)"
                - fieldPath: .splitKeys
                  message: "splitKeys applies only to range partitioning; set shards, or type: range"
                  rule: self.type != 'hash' || !has(self.splitKeys) || self.splitKeys.size() == 0
                - fieldPath: .shards
                  message: "shards applies only to hash partitioning; set splitKeys, or type: hash"
                  rule: self.type != 'range' || !has(self.shards)
              planning:
                description: "Lets capacity plans move the table. Default: plans never move it."
                properties:
                  storeClusters:
                    description: The StoreClusters that suit the table, at most 32.
                    items:
                      maxLength: 40
                      pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    maxItems: 32
                    type: array
                required:
                - storeClusters
                type: object
              quota:
                description: Limits for the whole table. They can be changed at any time.
                properties:
                  bytes:
                    description: |-
                      Size of keys and values, counting one replica, at which writes other than deletes are rejected. Default: no
                      limit.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  bytesPerSecond:
                    description: "Bytes of keys and values read plus written per second. Default: no limit."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  requestsPerSecond:
                    description: "Reads plus writes per second, counting each key. Excess requests are told how long to wait. Default: no limit."
                    format: int64
                    minimum: 1
                    type: integer
                  softBytes:
                    description: "Size at which the status shows a warning, at most `bytes`. Default: no warning."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                type: object
                x-kubernetes-validations:
                - fieldPath: .bytes
                  message: 0 would reject every write; omit the field for no limit
                  rule: "!has(self.bytes) || quantity(string(self.bytes)).compareTo(quantity('1')) >= 0"
                - fieldPath: .bytesPerSecond
                  message: 0 would reject every request; omit the field for no limit
                  rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
                - fieldPath: .softBytes
                  message: >-
                    softBytes must not exceed bytes, or the warning would come after writes are
                    rejected
                  rule: "!has(self.softBytes) || !has(self.bytes) || quantity(string(self.softBytes)).compareTo(quantity(string(self.bytes))) <= 0"
              replication:
                default:
                  factor: 3
                description: Replication of the table's shards.
                properties:
                  factor:
                    default: 3
                    description: "Replicas of each shard, on different stores: 1, 3, 5 or 7."
                    format: int64
                    maximum: 7
                    minimum: 1
                    type: integer
                    x-kubernetes-validations:
                    - message: >-
                        use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number
                        below it)
                      rule: self in [1, 3, 5, 7]
                  minAvailable:
                    description: |-
                      Replicas that must stay available during planned disruptions, at most `factor`. Default: a majority. 0 is
                      allowed only with factor 1, and lets planned restarts make shards unavailable.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
                x-kubernetes-validations:
                - fieldPath: .minAvailable
                  message: use a value from 1 to factor, or omit the field for a majority
                  rule: "!has(self.minAvailable) || ((self.minAvailable >= 1 || self.factor == 1) && self.minAvailable <= self.factor)"
              splitPolicy:
                description: When the shards of a table split.
                enum:
                - UnlessHeld
                - Never
                - Always
                type: string
              storeCluster:
                default: default
                description: The StoreCluster that stores the table.
                maxLength: 40
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: "must be a StoreCluster name: 1 to 40 characters from a-z, 0-9 and -"
                  rule: self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
              ttlSeconds:
                default: 0
                description: TTL of records that set none of their own. 0 means that they never expire.
                format: int64
                maximum: 3155760000
                minimum: 0
                type: integer
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: >-
                a Table cannot move to another ControlPlane; create another Table and import
                into it
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
            - fieldPath: .controlPlaneRef.namespace
              message: the database's namespace cannot be changed; create another Table
              rule: "(has(self.controlPlaneRef) && has(self.controlPlaneRef.__namespace__)) ? (has(oldSelf.controlPlaneRef) && has(oldSelf.controlPlaneRef.__namespace__) && self.controlPlaneRef.__namespace__ == oldSelf.controlPlaneRef.__namespace__) : !(has(oldSelf.controlPlaneRef) && has(oldSelf.controlPlaneRef.__namespace__))"
          status:
            description: Observed state of the Table.
            properties:
              appliedGeneration:
                description: The last generation that the control plane accepted.
                format: int64
                type: integer
              conditions:
                description: Ready, FullyReplicated, Placed, ThreeTwoOne, Reconciling, Stalled.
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
              lastPlace:
                description: |-
                  The placement that the control plane last reported; unset while a new one is being applied. A move started
                  later outside Kubernetes is copied into the spec. Otherwise the spec wins.
                properties:
                  factor:
                    description: The replication factor.
                    format: int64
                    minimum: 0
                    type: integer
                  revision:
                    description: The metadata revision that set this placement; 0 if the table never moved.
                    format: int64
                    minimum: 0
                    type: integer
                  storeCluster:
                    description: The StoreCluster.
                    type: string
                type: object
              migration:
                description: The move in progress, if any.
                properties:
                  bytesPerSecond:
                    description: >-
                      Average rate of copying and verifying. 0 if unknown, or while the move is
                      stopped or stalled.
                    format: int64
                    minimum: 0
                    type: integer
                  from:
                    description: The source StoreCluster.
                    type: string
                  name:
                    description: Name of the TableMigration, or a name generated by the control plane.
                    type: string
                  percent:
                    description: Percentage of bytes moved.
                    format: int64
                    minimum: 0
                    type: integer
                  phase:
                    description: Moving, Paused, Halted, Returning.
                    type: string
                  reason:
                    description: What the move is waiting for, if anything.
                    type: string
                  secondsLeft:
                    description: Estimated time left. Unset if unknown, stopped or stalled.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
              phase:
                description: Pending, Creating, Available, Degraded, Unavailable, Deleting.
                type: string
              quota:
                description: |-
                  State of the quota: Within, Throttled (requests must wait), OverSoft, Full (writes other than deletes are
                  rejected) or NotEnforced (an upgrade is unfinished).
                type: string
              shards:
                description: Counts of the table's shards.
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
              splits:
                description: |-
                  Set while shards do not split automatically: Held (an application relies on keys staying in one shard) or
                  Never (`spec.splitPolicy`).
                type: string
              storeCluster:
                description: The StoreCluster that stores the table, or that it is moving to.
                type: string
              tableId:
                description: The table's id in the control plane.
                format: int64
                minimum: 0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or
            digit at both ends
          rule: >-
            self.metadata.name.size() <= 63 &&
            self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
    selectableFields:
    - jsonPath: .spec.storeCluster
    - jsonPath: .spec.controlPlaneRef.name
    - jsonPath: .spec.controlPlaneRef.namespace
    served: true
    storage: true
    subresources:
      status: {}
