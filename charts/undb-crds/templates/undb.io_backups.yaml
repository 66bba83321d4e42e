# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: backups.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: Backup
    plural: backups
    shortNames:
    - ubk
    singular: backup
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
    - jsonPath: .status.written
      name: Written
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
          A single backup of tables, taken by a Job. Deleting the object does not delete
          the backup data.
        properties:
          spec:
            description: The tables to back up, and the backup location.
            properties:
              allowInconsistent:
                description: |-
                  Accepts a backup that is not one consistent cut, as that of a standby or an active-active table never is. Default:
                  such a Backup is Partial.
                type: boolean
              allowUnencrypted:
                description: "Backs up tables on encrypted stores without `to.encryption`. Default: such a Backup fails."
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
              freshForSeconds:
                description: "How long after its start the backup counts toward the ThreeTwoOne condition of its Tables. Default: two days."
                format: int64
                maximum: 315576000
                minimum: 1
                type: integer
              full:
                description: "Takes a full backup, which shares no files with earlier ones. Default: incremental."
                type: boolean
              podTemplate:
                description: |-
                  Additions to the Job's Pod, such as a serviceAccountName with a cloud role. Only labels and the scheduling and
                  security fields are allowed.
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
              tables:
                description: "Names of the tables to back up. Default: all tables of the ControlPlane."
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  type: string
                maxItems: 256
                minItems: 1
                type: array
                x-kubernetes-list-type: set
              to:
                description: The backup location.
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
            required:
            - to
            type: object
            x-kubernetes-validations:
            - message: a Backup cannot be changed; apply a new one with a different name
              rule: self == oldSelf
            - fieldPath: .bytesPerSecond
              message: 0 would copy nothing; omit the field for no limit
              rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
          status:
            description: Observed state of the Backup.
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
              completedAt:
                description: End time.
                format: date-time
                type: string
              conditions:
                description: Ready (the backup is complete), Reconciling, Stalled.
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
              controlPlane:
                description: The ControlPlane that was backed up.
                type: string
              lacking:
                description: The first ten missing tables.
                items:
                  type: string
                type: array
              lackingCount:
                description: Number of tables that could not be read and are missing from the backup.
                format: int64
                minimum: 0
                type: integer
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
              pruneError:
                description: Why the retention policy could not be applied. This backup is still valid.
                type: string
              pruned:
                description: >-
                  For a scheduled Backup, ids of earlier backups that the retention policy
                  deleted.
                items:
                  type: string
                type: array
              records:
                description: Number of records.
                format: int64
                minimum: 0
                type: integer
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
              tableIdMax:
                description: Tables with a higher id were created after the backup started.
                format: int64
                minimum: 0
                type: integer
              tables:
                description: Number of tables.
                format: int64
                minimum: 0
                type: integer
              written:
                description: "`writtenBytes` in human-readable form."
                type: string
              writtenBytes:
                description: Bytes added to the backup location.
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
