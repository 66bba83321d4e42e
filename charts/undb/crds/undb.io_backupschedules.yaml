# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: backupschedules.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: BackupSchedule
    plural: backupschedules
    shortNames:
    - ubs
    singular: backupschedule
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .status.lastSuccessfulTime
      name: Last-Whole
      type: date
    - jsonPath: .status.nextScheduleTime
      name: Next
      type: string
    - jsonPath: .status.kept
      name: Kept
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
    - jsonPath: .status.active
      name: Active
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
          Creates Backups on a schedule, one at a time, and deletes those that its
          retention policy does not keep.
        properties:
          spec:
            description: When Backups are created, and which are kept.
            properties:
              backup:
                description: |-
                  The spec of each Backup. Backups are stored in the directory NAMESPACE/NAME of the location, which only this
                  schedule may use.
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
                            type: object
                          labels:
                            additionalProperties:
                              type: string
                            description: Extra labels. The operator's own take precedence.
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
                        type: object
                      requests:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests, for example `{cpu: \"1\", memory: 2Gi}`."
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
                        maxLength: 256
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
                - fieldPath: .bytesPerSecond
                  message: 0 would copy nothing; omit the field for no limit
                  rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
              continuous:
                description: |-
                  Also saves the changes of the tables that have `spec.changes`, so that a Restore can name a time. This
                  continues while the schedule is suspended.
                type: boolean
              keep:
                description: >-
                  Retention policy. After each backup, the data and objects of backups that no
                  rule keeps are deleted.
                properties:
                  daily:
                    default: 0
                    description: Like `hourly`, for days in UTC.
                    format: int64
                    maximum: 250
                    minimum: 0
                    type: integer
                  hourly:
                    default: 0
                    description: Keeps the last backup of each of the N latest hours that have one.
                    format: int64
                    maximum: 250
                    minimum: 0
                    type: integer
                  last:
                    default: 0
                    description: Keeps the N newest backups.
                    format: int64
                    maximum: 250
                    minimum: 0
                    type: integer
                  weekly:
                    default: 0
                    description: Like `hourly`, for weeks that start on Monday.
                    format: int64
                    maximum: 250
                    minimum: 0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "set last, hourly, daily or weekly; to keep only the newest backup, set last: 1"
                  rule: >-
                    (has(self.last) && self.last > 0) || (has(self.hourly) && self.hourly > 0) ||
                    (has(self.daily) && self.daily > 0) || (has(self.weekly) && self.weekly > 0)
              schedule:
                description: |-
                  A five-field cron expression in UTC, or @hourly, @daily, @weekly or @monthly. The first Backup starts
                  immediately.
                maxLength: 256
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: >-
                    use five cron fields, for example 30 2 * * *, or @hourly, @daily, @weekly or
                    @monthly
                  rule: self.matches('^(@(hourly|daily|weekly|monthly)|[^ ]+( +[^ ]+){4})$')
              suspend:
                description: Stops new Backups from starting. A running Backup continues.
                type: boolean
            required:
            - backup
            - keep
            - schedule
            type: object
          status:
            description: Observed state of the BackupSchedule.
            properties:
              active:
                description: The Backup in progress.
                type: string
              conditions:
                description: |-
                  Ready (the last Backup is complete and retention was applied), Reconciling, Stalled, and Continuous (the Pod
                  that saves changes is running).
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
              kept:
                description: Number of restorable Backups.
                format: int64
                minimum: 0
                type: integer
              lastScheduleTime:
                description: The scheduled time of the latest Backup.
                format: date-time
                type: string
              lastSuccessful:
                description: The newest complete Backup.
                type: string
              lastSuccessfulTime:
                description: When that Backup started.
                format: date-time
                type: string
              nextScheduleTime:
                description: When the next Backup is due. Unset while suspended.
                format: date-time
                type: string
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must be 1 to 40 characters from a-z, 0-9 and -, with a letter or
            digit at both ends; Backup names are derived from it
          rule: >-
            self.metadata.name.size() <= 40 &&
            self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
