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
          Makes Backups at its times, one at a time, and deletes those that its policy
          does not keep.
        properties:
          spec:
            description: When Backups are made, and which stay.
            properties:
              backup:
                description: >-
                  What each Backup is. They lie in the folder NAMESPACE/NAME of its place, which
                  belongs to this schedule alone.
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
                  freshForSeconds:
                    description: "For so long after it began it counts for the condition ThreeTwoOne of its Tables; unset: two days."
                    format: int64
                    maximum: 315576000.0
                    minimum: 1.0
                    type: integer
                  full:
                    description: "It shares no file with earlier backups of its place; unset: it writes only what has changed."
                    type: boolean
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
                            type: object
                          labels:
                            additionalProperties:
                              type: string
                            description: Those of the operator win.
                            type: object
                        type: object
                      spec:
                        default: {}
                        description: "Parts of a Pod's spec: nodeSelector, tolerations, imagePullSecrets, containers and others."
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
                        description: What the container may use at most.
                        type: object
                      requests:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: "What the scheduler sets aside, for example `{cpu: \"1\", memory: 2Gi}`."
                        type: object
                    type: object
                  tables:
                    description: "By name; unset: all that the ControlPlane has."
                    items:
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    maxItems: 256
                    minItems: 1
                    type: array
                    x-kubernetes-list-type: set
                  to:
                    description: Where it is written.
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
                        maxLength: 256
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
                required:
                - to
                type: object
                x-kubernetes-validations:
                - fieldPath: .bytesPerSecond
                  message: 0 would copy nothing; leave it out for no limit
                  rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
              keep:
                description: Which stay. After each backup the others are deleted, data and objects.
                properties:
                  daily:
                    default: 0
                    description: The same for days, in UTC.
                    format: int64
                    maximum: 250.0
                    minimum: 0.0
                    type: integer
                  hourly:
                    default: 0
                    description: The last of each of so many hours that have one.
                    format: int64
                    maximum: 250.0
                    minimum: 0.0
                    type: integer
                  last:
                    default: 0
                    description: So many of the newest.
                    format: int64
                    maximum: 250.0
                    minimum: 0.0
                    type: integer
                  weekly:
                    default: 0
                    description: The same for weeks, from Monday.
                    format: int64
                    maximum: 250.0
                    minimum: 0.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "this would keep only the newest backup; write last, hourly, daily or weekly (last: 1 if that is meant)"
                  rule: >-
                    (has(self.last) && self.last > 0) || (has(self.hourly) && self.hourly > 0) ||
                    (has(self.daily) && self.daily > 0) || (has(self.weekly) && self.weekly > 0)
              schedule:
                description: |-
                  As cron has it, in UTC: minute, hour, day, month, day of the week; or @hourly, @daily, @weekly, @monthly. The first
                  Backup is made at once.
                maxLength: 256
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: >-
                    write five fields as cron has them, for example 30 2 * * *, or @hourly, @daily,
                    @weekly or @monthly
                  rule: self.matches('^(@(hourly|daily|weekly|monthly)|[^ ]+( +[^ ]+){4})$')
              suspend:
                description: No Backup is begun while it is true; one that runs goes on.
                type: boolean
            required:
            - backup
            - keep
            - schedule
            type: object
          status:
            description: What is.
            properties:
              active:
                description: Its Backup that has not ended.
                type: string
              conditions:
                description: >-
                  Ready (the last Backup is whole, and the policy was carried out), Reconciling,
                  Stalled.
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
              kept:
                description: Its Backups that can be restored.
                format: int64
                minimum: 0.0
                type: integer
              lastScheduleTime:
                description: The time for which its last Backup was made.
                format: date-time
                type: string
              lastSuccessful:
                description: Its newest Backup that is whole.
                type: string
              lastSuccessfulTime:
                description: When that began.
                format: date-time
                type: string
              nextScheduleTime:
                description: When the next is due; unset while it is suspended.
                format: date-time
                type: string
              observedGeneration:
                description: The generation of the spec that this status is about.
                format: int64
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must have 1 to 40 of a-z, 0-9 and -, with a letter or digit at
            both ends; names of Backups are made from it
          rule: >-
            self.metadata.name.size() <= 40 &&
            self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
    selectableFields: []
    served: true
    storage: true
    subresources:
      status: {}
