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
          Restores tables from a backup with a Job, and creates a Table for each. It
          never overwrites data.
        properties:
          spec:
            description: The backup and tables to restore. Each target table must be absent or empty.
            properties:
              allowInconsistent:
                description: "Accepts data that is not one consistent cut. Default: such a Restore fails."
                type: boolean
              allowUnencrypted:
                description: "Restores an encrypted backup of encrypted stores to unencrypted stores. Default: such a Restore fails."
                type: boolean
              bytesPerSecond:
                description: "Rate limit for keys and values. Default: no limit."
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                x-kubernetes-int-or-string: true
              controlPlaneRef:
                description: "The ControlPlane to use. Default: the oldest in the namespace."
                properties:
                  name:
                    description: Name of a ControlPlane in the same namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              from:
                description: The backup to restore.
                properties:
                  asReceived:
                    description: |-
                      With `time`, accepts what the backed-up site of a linked table had received by then, even if writes of other
                      sites were still on their way.
                    type: boolean
                  backup:
                    description: A Backup in this namespace. If it is still running, the Restore waits.
                    maxLength: 63
                    minLength: 1
                    type: string
                  id:
                    description: >-
                      The backup's id in that location. If it is not found, the error lists the
                      newest ids.
                    maxLength: 64
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        a backup id looks like 20270131-235959-0a1b2c3d; find it in status.backupId of
                        a Backup, or with `undb backup list PLACE`
                      rule: self.matches('^[0-9]{8}-[0-9]{6}-[0-9a-f]{8}$')
                  place:
                    description: |-
                      A backup location, with the same fields as `to` of a Backup. It is only read, and may belong to another
                      cluster.
                    properties:
                      claimName:
                        description: A PersistentVolumeClaim in this namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      elsewhere:
                        description: "Declares the location off-site, for the ThreeTwoOne condition. Nothing verifies this. Default: false."
                        type: boolean
                      encryption:
                        description: |-
                          Encryption keys. The first key encrypts new backups, and any key can decrypt older ones. Default: no
                          encryption.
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
                      path:
                        description: "A directory on the volume or below the URL. Default: the root."
                        maxLength: 512
                        pattern: ^[A-Za-z0-9_][-A-Za-z0-9_.]*(/[A-Za-z0-9_][-A-Za-z0-9_.]*)*$
                        type: string
                      secretName:
                        description: |-
                          A Secret with the object store's settings, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and
                          AWS_ENDPOINT.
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
                            use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; put
                            credentials in the Secret named by secretName
                          rule: self.matches('^(s3|gs|az)://[-a-z0-9._]+(/[^ ?#$]*)?$')
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a backup location is a volume or an object store; set exactly one of claimName
                        and url
                      rule: has(self.claimName) != has(self.url)
                  schedule:
                    description: "A BackupSchedule in this namespace that has `continuous: true`. Requires `time`."
                    maxLength: 40
                    minLength: 1
                    type: string
                  time:
                    description: |-
                      Restores the state at this time, such as 2027-01-31T12:00:00Z, from the backups and saved changes of `schedule`
                      or `place`.
                    format: date-time
                    type: string
                type: object
                x-kubernetes-validations:
                - message: >-
                    set either backup (the name of a Backup), or both place and id, or time with
                    schedule or place
                  rule: "has(self.time) ? !has(self.backup) && !has(self.id) && has(self.schedule) != has(self.place) : !has(self.schedule) && has(self.backup) != has(self.place) && has(self.place) == has(self.id)"
              newName:
                description: Restores a single table under this name.
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              podTemplate:
                description: Additions to the Job's Pod, with the same restrictions as in a Backup.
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
                    type: object
                  spec:
                    default: {}
                    description: |-
                      Fields of a Pod spec, such as nodeSelector, tolerations or containers. Backups and Restores allow only
                      scheduling and security fields.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              replicationFactor:
                description: "Replication factor of a newly created table. Default: as in the backup."
                format: int64
                minimum: 0
                type: integer
                x-kubernetes-validations:
                - message: >-
                    use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number
                    below it)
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
                    no container can start with this memory limit; use a unit such as Mi or Gi (the
                    suffix m means thousandths of a byte)
                  rule: "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0"
              shards:
                description: "Number of shards of a newly created table. Default: as in its spec, or more if the table has outgrown that."
                format: int64
                maximum: 1024
                minimum: 1
                type: integer
              storeCluster:
                description: "StoreCluster of a newly created table. Default: as in the backup."
                maxLength: 40
                minLength: 1
                type: string
              tables:
                description: "Table names as they are in the backup. Default: all."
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
            - message: a Restore cannot be changed; apply a new one with a different name
              rule: self == oldSelf
            - fieldPath: .bytesPerSecond
              message: 0 would copy nothing; omit the field for no limit
              rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
            - fieldPath: .newName
              message: newName applies to a single table; list only that table in tables
              rule: "!has(self.newName) || !has(self.tables) || self.tables.size() <= 1"
          status:
            description: Observed state of the Restore.
            properties:
              attempts:
                description: >-
                  Number of Pods that the Job started. Each resumes where the previous one
                  stopped.
                format: int64
                minimum: 0
                type: integer
              backupId:
                description: The backup's id, as shown by `undb backup list`.
                type: string
              bytes:
                description: Total size of keys and values.
                format: int64
                minimum: 0
                type: integer
              checked:
                description: |-
                  The target tables were found absent or empty. From then on, records that match the backup count as already
                  restored.
                type: boolean
              completedAt:
                description: End time.
                format: date-time
                type: string
              conditions:
                description: Ready (the tables can be used), Reconciling, Stalled.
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
              consistent:
                description: |-
                  Whether all tables are one consistent cut, which has each transaction completely or not at all. If this is
                  false, `message` says why.
                type: boolean
              consistentAt:
                description: The time of the consistent cut.
                format: date-time
                type: string
              message:
                description: Current progress or, after a failure, what to do.
                type: string
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
              phase:
                description: |-
                  Pending, Checking (Restore only) or Running; finally Completed, Partial (tables are missing from the backup,
                  or a Backup is not a consistent cut) or Failed.
                type: string
              records:
                description: Number of records.
                format: int64
                minimum: 0
                type: integer
              resumedFor:
                description: |-
                  The last value of the annotation `undb.io/resume` that the operator has seen. A new value resumes a failed
                  Restore.
                type: string
              size:
                description: "`bytes` in human-readable form."
                type: string
              speed:
                description: Throughput in human-readable form.
                type: string
              startedAt:
                description: Start time.
                format: date-time
                type: string
              tables:
                description: Number of tables.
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
    served: true
    storage: true
    subresources:
      status: {}
