# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: restores.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: Restore
    plural: restores
    shortNames:
    - urs
    singular: restore
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.tables
      name: Tables
      type: integer
    - jsonPath: .status.size
      name: Size
      type: string
    - jsonPath: .status.speed
      name: Speed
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
    - jsonPath: .status.backupId
      name: Id
      priority: 1
      type: string
    - jsonPath: .status.records
      name: Records
      priority: 1
      type: integer
    - jsonPath: .status.attempts
      name: Attempts
      priority: 1
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Brings tables of a backup back, by a Job, and gives each a Table. It overwrites
          nothing.
        properties:
          spec:
            description: "What is brought back, and as what. A table is made, or must be empty: nothing is overwritten."
            properties:
              bytesPerSecond:
                description: "Of keys and values; unset: as fast as it goes."
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                x-kubernetes-int-or-string: true
              controlPlaneRef:
                description: "Which ControlPlane; unset: the oldest of the namespace."
                properties:
                  name:
                    description: Its name.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              from:
                description: Which backup.
                properties:
                  backup:
                    description: A Backup of this namespace. If it still runs, it is waited for.
                    maxLength: 63
                    minLength: 1
                    type: string
                  id:
                    description: >-
                      Of the backup in that place. One that is not there is answered with the newest
                      that are.
                    maxLength: 64
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        an id looks like 20270131-235959-0a1b2c3d; status.backupId of a Backup has it,
                        and `undb backup list PLACE`
                      rule: self.matches('^[0-9]{8}-[0-9]{6}-[0-9a-f]{8}$')
                  place:
                    description: A place, also one that another cluster wrote. It is only read.
                    properties:
                      claimName:
                        description: A PersistentVolumeClaim of this namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      elsewhere:
                        description: "Your word that it outlives the site of this cluster, for the condition ThreeTwoOne; unset: it does not."
                        type: boolean
                      encryption:
                        description: "Its first key encrypts a new backup, and any opens older ones; unset: backups are in the clear."
                        properties:
                          secretName:
                            description: |-
                              A Secret of this namespace whose entry `keys` is a key file, as `undb key new` makes it. Its changes are taken up
                              without a restart.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - secretName
                        type: object
                      path:
                        description: "A folder on the volume, or below the URL; unset: the top."
                        maxLength: 512
                        pattern: ^[A-Za-z0-9_][-A-Za-z0-9_.]*(/[A-Za-z0-9_][-A-Za-z0-9_.]*)*$
                        type: string
                      secretName:
                        description: |-
                          A Secret whose keys become the environment of the Job: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION,
                          AWS_ENDPOINT and their likes.
                        maxLength: 253
                        minLength: 1
                        type: string
                      url:
                        description: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX.
                        maxLength: 512
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: >-
                            write s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX;
                            credentials belong in the Secret of secretName
                          rule: self.matches('^(s3|gs|az)://[-a-z0-9._]+(/[^ ?#$]*)?$')
                    type: object
                    x-kubernetes-validations:
                    - message: a place is a volume or an object store; write claimName or url, not both
                      rule: has(self.claimName) != has(self.url)
                type: object
                x-kubernetes-validations:
                - message: write backup, the name of a Backup; or place and id
                  rule: has(self.backup) != has(self.place) && has(self.place) == has(self.id)
              newName:
                description: Another name, for one table.
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              podTemplate:
                description: >-
                  What else that Pod should have, for example a serviceAccountName that has a
                  role in the cloud.
                properties:
                  metadata:
                    default: {}
                    description: Labels and annotations.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Those of the operator win.
                        maxProperties: 64
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        description: Those of the operator win.
                        maxProperties: 64
                        type: object
                    type: object
                  spec:
                    default: {}
                    description: "Parts of a Pod's spec: nodeSelector, tolerations, imagePullSecrets, containers and others."
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              replicationFactor:
                description: "Of a table that is made; unset: as it was."
                format: int64
                minimum: 0.0
                type: integer
                x-kubernetes-validations:
                - message: >-
                    write 1, 3, 5 or 7 (an even number survives no more failures than the odd one
                    below)
                  rule: self in [1, 3, 5, 7]
              resources:
                description: CPU and memory of the Job's Pod.
                properties:
                  limits:
                    additionalProperties:
                      description: An amount, for example 500m or 4Gi.
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                      x-kubernetes-int-or-string: true
                    description: What the container may use at most.
                    maxProperties: 8
                    type: object
                  requests:
                    additionalProperties:
                      description: An amount, for example 500m or 4Gi.
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                      x-kubernetes-int-or-string: true
                    description: "What the scheduler sets aside, for example `{cpu: \"1\", memory: 2Gi}`."
                    maxProperties: 8
                    type: object
                type: object
              shards:
                description: "Of a table that is made; unset: as its spec says, or more if it has outgrown that."
                format: int64
                maximum: 1024.0
                minimum: 1.0
                type: integer
              storeCluster:
                description: "Of a table that is made; unset: as it was."
                maxLength: 40
                minLength: 1
                type: string
              tables:
                description: "By their names in the backup; unset: all that it has."
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  type: string
                maxItems: 256
                minItems: 1
                type: array
                x-kubernetes-list-type: set
            required:
            - from
            type: object
            x-kubernetes-validations:
            - message: a Restore cannot be changed; apply another one, under another name
              rule: self == oldSelf
            - fieldPath: .bytesPerSecond
              message: 0 would copy nothing; leave it out for no limit
              rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
            - fieldPath: .newName
              message: another name is for one table; name only that one in tables
              rule: "!has(self.newName) || !has(self.tables) || self.tables.size() <= 1"
          status:
            description: What is.
            properties:
              attempts:
                description: Pods that its Job has begun. Each goes on where the last was cut off.
                format: int64
                minimum: 0.0
                type: integer
              backupId:
                description: The id of the backup in its place, as `undb backup list` shows it.
                type: string
              bytes:
                description: Of their keys and values.
                format: int64
                minimum: 0.0
                type: integer
              checked:
                description: >-
                  Its tables were found absent or empty. From then on, records of the backup in
                  them are taken for its own work.
                type: boolean
              completedAt:
                description: When it ended.
                format: date-time
                type: string
              conditions:
                description: Ready (its tables may be used), Reconciling, Stalled.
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
              message:
                description: How it stands; of a failure also what to do.
                type: string
              observedGeneration:
                description: The generation of the spec that this status is about.
                format: int64
                type: integer
              phase:
                description: >-
                  Pending, Checking (a Restore), Running; at its end Completed, Partial (the
                  backup lacks tables) or Failed.
                type: string
              records:
                description: How many records.
                format: int64
                minimum: 0.0
                type: integer
              size:
                description: The same, for people.
                type: string
              speed:
                description: Bytes of keys and values a second, for people.
                type: string
              startedAt:
                description: When it began.
                format: date-time
                type: string
              tables:
                description: How many tables.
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
    selectableFields: []
    served: true
    storage: true
    subresources:
      status: {}
