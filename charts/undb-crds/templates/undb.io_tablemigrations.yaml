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
        description: "A move of a Table to another StoreCluster: it edits the Table, sets the pace, and says how far it is."
        properties:
          spec:
            description: What is wanted of a move.
            properties:
              bytesPerSecond:
                description: "What is copied in a second, on average and all copies together; unset: as fast as the stores' budgets allow."
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                x-kubernetes-int-or-string: true
              cancel:
                description: "True puts the Table back where it was, and what has moved returns; it cannot be undone; unset: false."
                type: boolean
              concurrency:
                description: "Shards that move at a time, 1 to 1024; unset: 4."
                format: int64
                maximum: 1024.0
                minimum: 1.0
                type: integer
              paused:
                description: "No copy begins while it is true; those under way are finished; unset: false."
                type: boolean
              replicationFactor:
                description: "Copies of each shard afterwards: 1, 3, 5 or 7; it cannot be changed later; unset: as many as now."
                format: int64
                maximum: 7.0
                minimum: 1.0
                type: integer
                x-kubernetes-validations:
                - message: >-
                    write 1, 3, 5 or 7 (an even number survives no more failures than the odd one
                    below)
                  rule: self in [1, 3, 5, 7]
              table:
                description: The Table that moves; it cannot be changed later.
                maxLength: 63
                minLength: 1
                type: string
              to:
                description: The StoreCluster that it goes to; it cannot be changed later.
                maxLength: 40
                minLength: 1
                type: string
              window:
                description: "The hours of each day in which copies begin, in UTC, for example `22:00-06:00`; unset: all day."
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: write two different times of the day in UTC, for example 22:00-06:00
                  rule: >-
                    self.matches('^([01][0-9]|2[0-3]):[0-5][0-9]-([01][0-9]|2[0-3]):[0-5][0-9]$')
                    && self.split('-')[0] != self.split('-')[1]
            required:
            - table
            - to
            type: object
            x-kubernetes-validations:
            - message: >-
                table, to and replicationFactor cannot be changed; apply another
                TableMigration, under another name
              rule: "self.table == oldSelf.table && self.to == oldSelf.to && (has(self.replicationFactor) ? self.replicationFactor : 0) == (has(oldSelf.replicationFactor) ? oldSelf.replicationFactor : 0)"
            - fieldPath: .cancel
              message: a cancel cannot be undone; apply another TableMigration, under another name
              rule: "!has(oldSelf.cancel) || !oldSelf.cancel || (has(self.cancel) && self.cancel)"
            - fieldPath: .bytesPerSecond
              message: "0 would move nothing; leave it out for no limit, or write paused: true"
              rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
          status:
            description: What is.
            properties:
              before:
                description: What the Table said before it was edited.
                properties:
                  factor:
                    description: Its `spec.replication.factor`.
                    format: int64
                    minimum: 0.0
                    type: integer
                  minAvailable:
                    description: Its `spec.replication.minAvailable`.
                    format: int64
                    minimum: 0.0
                    type: integer
                  storeCluster:
                    description: Its `spec.storeCluster`.
                    type: string
                type: object
              conditions:
                description: Ready (it has ended), Reconciling, Stalled.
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
              observedGeneration:
                description: The generation of the spec that this status is about.
                format: int64
                type: integer
              phase:
                description: >-
                  Pending, Moving, Paused, Halted, Returning; at its end Done, Cancelled or
                  Superseded.
                type: string
              progress:
                description: How far it is, once the control plane has it.
                properties:
                  bytesPerSecond:
                    description: How fast they were copied and compared, pauses left out.
                    format: int64
                    minimum: 0.0
                    type: integer
                  from:
                    description: The StoreCluster that the table came from, where a cancel puts it back.
                    type: string
                  fromReplicationFactor:
                    description: The replication factor that it had there.
                    format: int64
                    minimum: 0.0
                    type: integer
                  leftBytes:
                    description: Keys and values that are still to be copied, each copy counted.
                    format: int64
                    minimum: 0.0
                    type: integer
                  movedBytes:
                    description: What these held.
                    format: int64
                    minimum: 0.0
                    type: integer
                  percent:
                    description: Of the bytes, 0 to 100; after a cancel, of the way back.
                    format: int64
                    minimum: 0.0
                    type: integer
                  phase:
                    description: What it does.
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
                    description: It has ended, in whatever way.
                    type: boolean
                  reason:
                    description: "What it waits for, or why it has stopped; empty: nothing."
                    type: string
                  replicasCompared:
                    description: New copies whose checksums were found equal to the old ones'.
                    format: int64
                    minimum: 0.0
                    type: integer
                  secondsElapsed:
                    description: From its beginning until now, or until its end.
                    format: int64
                    minimum: 0.0
                    type: integer
                  secondsLeft:
                    description: "An estimate, hours outside the window included; unset: not known, or it stands still."
                    format: int64
                    minimum: 0.0
                    type: integer
                  shards:
                    description: The table's shards now; they may split meanwhile.
                    format: int64
                    minimum: 0.0
                    type: integer
                  shardsDone:
                    description: Those whose replicas are all where they belong.
                    format: int64
                    minimum: 0.0
                    type: integer
                  shardsMoving:
                    description: Those of which a copy is on its way.
                    format: int64
                    minimum: 0.0
                    type: integer
                type: object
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
    - jsonPath: .spec.table
    - jsonPath: .spec.to
    served: true
    storage: true
    subresources:
      status: {}
