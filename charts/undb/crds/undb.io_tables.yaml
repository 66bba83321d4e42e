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
          Records under (hash key, sort key), cut into shards that are replicated over
          stores.
        properties:
          spec:
            description: What is wanted of a table.
            properties:
              controlPlaneRef:
                description: "Kubernetes only: which ControlPlane; unset: the oldest of the namespace."
                properties:
                  name:
                    description: Its name.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              deletionPolicy:
                default: Retain
                description: |-
                  What happens to data when the object is deleted: it stays for seven days and can be brought back, or it goes at
                  once.
                enum:
                - Retain
                - Delete
                type: string
              partitioning:
                default:
                  type: range
                description: How keys are spread over shards; it cannot be changed later.
                properties:
                  shards:
                    description: "For `hash`: how many equal shards, 1 to 1024; unset: 8."
                    format: int64
                    maximum: 1024.0
                    minimum: 1.0
                    type: integer
                  splitKeys:
                    description: "For `range`: the hash keys at which a new shard begins, ascending; unset: one shard."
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
                    description: "`range`: in key order, so that keys with one prefix can be scanned. `hash`: evenly, whatever the keys are."
                    enum:
                    - range
                    - hash
                    type: string
                type: object
                x-kubernetes-validations:
                - message: the layout of a Table cannot be changed; create another Table and import into it
                  rule: "self.type == oldSelf.type && (has(self.splitKeys) ? self.splitKeys : []) == (has(oldSelf.splitKeys) ? oldSelf.splitKeys : []) && (has(self.shards) ? self.shards : 8) == (has(oldSelf.shards) ? oldSelf.shards : 8)"
                - fieldPath: .splitKeys
                  message: "a hash Table has no split keys; write shards: 8, or type: range"
                  rule: self.type != 'hash' || !has(self.splitKeys) || self.splitKeys.size() == 0
                - fieldPath: .shards
                  message: "a range Table has no number of shards; write splitKeys, or type: hash"
                  rule: self.type != 'range' || !has(self.shards)
              quota:
                description: Upper bounds for the table as a whole; they may be changed at any time.
                properties:
                  bytes:
                    description: "Size of keys and values, one copy counted, from which on it takes deletes and no other writes; unset: no bound."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  bytesPerSecond:
                    description: "Keys and values that are read and written in a second; unset: no bound."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  requestsPerSecond:
                    description: "Reads and writes together, each key of a request counted; more are told how long to wait. Unset: no bound."
                    format: int64
                    minimum: 1.0
                    type: integer
                  softBytes:
                    description: "The size from which on its status warns, at most `bytes`; unset: it does not."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                type: object
                x-kubernetes-validations:
                - fieldPath: .bytes
                  message: 0 would refuse every write; leave it out for no bound
                  rule: "!has(self.bytes) || quantity(string(self.bytes)).compareTo(quantity('1')) >= 0"
                - fieldPath: .bytesPerSecond
                  message: 0 would refuse every request; leave it out for no bound
                  rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
                - fieldPath: .softBytes
                  message: the warning would come after writes are refused; write at most as much as bytes
                  rule: "!has(self.softBytes) || !has(self.bytes) || quantity(string(self.softBytes)).compareTo(quantity(string(self.bytes))) <= 0"
              replication:
                default:
                  factor: 3
                description: How many copies.
                properties:
                  factor:
                    default: 3
                    description: "Copies of each shard, on different stores: 1, 3, 5 or 7."
                    format: int64
                    maximum: 7.0
                    minimum: 1.0
                    type: integer
                    x-kubernetes-validations:
                    - message: >-
                        write 1, 3, 5 or 7 (an even number survives no more failures than the odd one
                        below)
                      rule: self in [1, 3, 5, 7]
                  minAvailable:
                    description: |-
                      Copies that a planned disruption leaves, at most `factor`; unset: the majority. 0, with a factor of 1
                      only: planned restarts may take the one copy away, and its shards are not served meanwhile.
                    format: int64
                    minimum: 0.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - fieldPath: .minAvailable
                  message: write 1 to the factor, or leave it out for the majority
                  rule: "!has(self.minAvailable) || ((self.minAvailable >= 1 || self.factor == 1) && self.minAvailable <= self.factor)"
              storeCluster:
                default: default
                description: The class of stores that keep it.
                maxLength: 40
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: "this is the name of a StoreCluster: 1 to 40 of a-z, 0-9 and -"
                  rule: self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
              ttlSeconds:
                default: 0
                description: "Seconds until a record that sets no TTL of its own expires; 0: never."
                format: int64
                maximum: 3155760000.0
                minimum: 0.0
                type: integer
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: >-
                a Table cannot go over to another ControlPlane; create another Table and import
                into it
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
          status:
            description: What is.
            properties:
              appliedGeneration:
                description: The last generation of the spec that the control plane has taken.
                format: int64
                type: integer
              conditions:
                description: Ready, FullyReplicated, Placed, ThreeTwoOne, Reconciling, Stalled.
                items:
                  description: One aspect of the state.
                  properties:
                    lastTransitionTime:
                      description: Since when it has this status.
                      format: date-time
                      type: string
                    message:
                      description: A sentence on why, and what to do.
                      type: string
                    observedGeneration:
                      description: The generation of the spec that it is about.
                      format: int64
                      type: integer
                    reason:
                      description: One word on why.
                      type: string
                    status:
                      description: True, False or Unknown.
                      type: string
                    type:
                      description: Which aspect.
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
                  The place that the control plane showed last; unset while it is being told another one. A move that is begun there
                  afterwards is written into the spec. In every other case the spec wins.
                properties:
                  factor:
                    description: Its number of copies.
                    format: int64
                    minimum: 0.0
                    type: integer
                  revision:
                    description: "Of metadata, when it was sent there; 0: it has never moved."
                    format: int64
                    minimum: 0.0
                    type: integer
                  storeCluster:
                    description: Its StoreCluster.
                    type: string
                type: object
              migration:
                description: Its move, while one is under way.
                properties:
                  from:
                    description: The StoreCluster where it began.
                    type: string
                  name:
                    description: Of its TableMigration, or the one that the control plane gave it.
                    type: string
                  percent:
                    description: Of the bytes, 0 to 100.
                    format: int64
                    minimum: 0.0
                    type: integer
                  phase:
                    description: Moving, Paused, Halted, Returning.
                    type: string
                  reason:
                    description: "What it waits for; empty: nothing."
                    type: string
                type: object
              observedGeneration:
                description: The generation of the spec that this status is about.
                format: int64
                type: integer
              phase:
                description: Pending, Creating, Available, Degraded, Unavailable, Deleting.
                type: string
              quota:
                description: |-
                  How it stands with `spec.quota`: Within, Throttled (requests are told to wait), OverSoft, Full (it takes deletes and no
                  other writes), NotEnforced (an upgrade is not over).
                type: string
              shards:
                description: Its shards.
                properties:
                  available:
                    description: Those with a majority of copies that are caught up.
                    format: int64
                    minimum: 0.0
                    type: integer
                  degraded:
                    description: Those that lack a copy.
                    format: int64
                    minimum: 0.0
                    type: integer
                  total:
                    description: All.
                    format: int64
                    minimum: 0.0
                    type: integer
                  unavailable:
                    description: Those that no majority serves.
                    format: int64
                    minimum: 0.0
                    type: integer
                type: object
              storeCluster:
                description: Where the control plane keeps it, or moves it to.
                type: string
              tableId:
                description: Its id in the control plane.
                format: int64
                minimum: 0.0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must have 1 to 63 of a-z, 0-9 and -, with a letter or digit at
            both ends
          rule: >-
            self.metadata.name.size() <= 63 &&
            self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
    selectableFields:
    - jsonPath: .spec.storeCluster
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      status: {}
