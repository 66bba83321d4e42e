# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: tablemigrations.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: TableMigration
    plural: tablemigrations
    shortNames:
    - utm
    singular: tablemigration
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.table
      name: Table
      type: string
    - jsonPath: .status.progress.from
      name: From
      type: string
    - jsonPath: .spec.to
      name: To
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.progress.percent
      name: Percent
      type: integer
    - jsonPath: .status.progress.secondsLeft
      name: Seconds-Left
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
    - jsonPath: .status.progress.bytesPerSecond
      name: Bytes-Per-Second
      priority: 1
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "Moves a Table to another StoreCluster: it updates the Table, limits the pace of the move, and reports progress."
        properties:
          spec:
            description: Desired state of the TableMigration.
            properties:
              allowUnencrypted:
                description: "Allows a move from encrypted to unencrypted stores. Default: false."
                type: boolean
              bytesPerSecond:
                description: "Average copy rate, summed over all replicas. Default: as fast as the stores' limits allow."
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                x-kubernetes-int-or-string: true
              cancel:
                description: "Moves the Table back to its source. Cannot be undone. Default: false."
                type: boolean
              concurrency:
                description: "Maximum number of shards that move at once. Default: the number of stores in the destination, and at least 4."
                format: int64
                maximum: 1024
                minimum: 1
                type: integer
              paused:
                description: "Stops new copies from starting. Running copies finish. Default: false."
                type: boolean
              replicationFactor:
                description: "Replication factor after the move: 1, 3, 5 or 7. Immutable. Default: unchanged."
                format: int64
                maximum: 7
                minimum: 1
                type: integer
                x-kubernetes-validations:
                - message: >-
                    use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number
                    below it)
                  rule: self in [1, 3, 5, 7]
              table:
                description: The Table to move. Immutable.
                maxLength: 63
                minLength: 1
                type: string
              to:
                description: The destination StoreCluster. Immutable.
                maxLength: 40
                minLength: 1
                type: string
              window:
                description: "Daily period in UTC in which copies may start, for example `22:00-06:00`. Default: all day."
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: use two different times of day in UTC, for example 22:00-06:00
                  rule: >-
                    self.matches('^([01][0-9]|2[0-3]):[0-5][0-9]-([01][0-9]|2[0-3]):[0-5][0-9]$')
                    && self.split('-')[0] != self.split('-')[1]
            required:
            - table
            - to
            type: object
            x-kubernetes-validations:
            - message: >-
                table, to and replicationFactor cannot be changed; apply a new TableMigration
                with a different name
              rule: "self.table == oldSelf.table && self.to == oldSelf.to && (has(self.replicationFactor) ? self.replicationFactor : 0) == (has(oldSelf.replicationFactor) ? oldSelf.replicationFactor : 0)"
            - fieldPath: .cancel
              message: >-
                a cancellation cannot be undone; apply a new TableMigration with a different
                name
              rule: "!has(oldSelf.cancel) || !oldSelf.cancel || (has(self.cancel) && self.cancel)"
            - fieldPath: .bytesPerSecond
              message: "0 would move nothing; omit the field for no limit, or set paused: true"
              rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
          status:
            description: Observed state of the TableMigration.
            properties:
              before:
                description: The Table's spec before the migration changed it.
                properties:
                  factor:
                    description: The previous `spec.replication.factor`.
                    format: int64
                    minimum: 0
                    type: integer
                  minAvailable:
                    description: The previous `spec.replication.minAvailable`.
                    format: int64
                    minimum: 0
                    type: integer
                  storeCluster:
                    description: The previous `spec.storeCluster`.
                    type: string
                type: object
              conditions:
                description: Ready (the migration has ended), Reconciling, Stalled.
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
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
              phase:
                description: >-
                  Pending, Moving, Paused, Halted or Returning; finally Done, Cancelled or
                  Superseded.
                type: string
              progress:
                description: Progress as reported by the control plane.
                properties:
                  bytesPerSecond:
                    description: >-
                      Average rate of copying and verifying, excluding pauses. 0 if unknown, or while
                      the move is stopped or stalled.
                    format: int64
                    minimum: 0
                    type: integer
                  from:
                    description: The source StoreCluster, to which a cancellation returns the table.
                    type: string
                  fromReplicationFactor:
                    description: The replication factor before the move.
                    format: int64
                    minimum: 0
                    type: integer
                  leftBytes:
                    description: Bytes of keys and values left to copy, summed over all replicas.
                    format: int64
                    minimum: 0
                    type: integer
                  movedBytes:
                    description: Bytes in the verified replicas.
                    format: int64
                    minimum: 0
                    type: integer
                  percent:
                    description: Percentage of bytes moved or, after a cancellation, moved back.
                    format: int64
                    minimum: 0
                    type: integer
                  phase:
                    description: Phase of the move.
                    enum:
                    - Moving
                    - Paused
                    - Halted
                    - Returning
                    - Done
                    - Cancelled
                    - Superseded
                    type: string
                  ready:
                    description: Whether the move has ended, with any outcome.
                    type: boolean
                  reason:
                    description: What the move is waiting for or why it stopped, if anything.
                    type: string
                  replicasCompared:
                    description: New replicas whose checksums matched the old replicas.
                    format: int64
                    minimum: 0
                    type: integer
                  secondsElapsed:
                    description: Duration of the move so far.
                    format: int64
                    minimum: 0
                    type: integer
                  secondsLeft:
                    description: >-
                      Estimated time left, including hours outside the window. Unset if unknown,
                      stopped or stalled.
                    format: int64
                    minimum: 0
                    type: integer
                  shards:
                    description: Current number of shards. Shards may split during the move.
                    format: int64
                    minimum: 0
                    type: integer
                  shardsDone:
                    description: Shards whose replicas are all at the destination.
                    format: int64
                    minimum: 0
                    type: integer
                  shardsMoving:
                    description: Shards with a copy in progress.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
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
    - jsonPath: .spec.table
    - jsonPath: .spec.to
    served: true
    storage: true
    subresources:
      status: {}
