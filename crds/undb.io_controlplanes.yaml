# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: controlplanes.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: ControlPlane
    plural: controlplanes
    shortNames:
    - ucp
    singular: controlplane
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.metadata.replicas
      name: Members
      type: integer
    - jsonPath: .status.readyMembers
      name: Members-Ready
      type: integer
    - jsonPath: .status.version
      name: Version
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
    - jsonPath: .status.mode
      name: Mode
      priority: 1
      type: string
    - jsonPath: .status.endpoint
      name: Endpoint
      priority: 1
      type: string
    - jsonPath: .status.clientSecret
      name: Client-Secret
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
        description: Metadata, cluster control and access of one UNDB.
        properties:
          spec:
            description: What is wanted of a control plane.
            properties:
              access:
                default:
                  replicas: 2
                description: The processes that clients and the operator ask.
                properties:
                  replicas:
                    default: 2
                    description: How many.
                    format: int64
                    maximum: 100.0
                    minimum: 1.0
                    type: integer
                  resources:
                    description: CPU and memory of each.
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
                    x-kubernetes-validations:
                    - message: >-
                        a request must not be greater than its limit; raise the limit or lower the
                        request
                      rule: "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)"
                type: object
              control:
                default:
                  replicas: 2
                description: >-
                  The processes that place and repair shards; one of them leads, and three or
                  more share the tables.
                properties:
                  replicas:
                    default: 2
                    description: How many.
                    format: int64
                    maximum: 9.0
                    minimum: 1.0
                    type: integer
                  resources:
                    description: CPU and memory of each.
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
                    x-kubernetes-validations:
                    - message: >-
                        a request must not be greater than its limit; raise the limit or lower the
                        request
                      rule: "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)"
                type: object
              image:
                description: "The container image; unset: what the operator had when the first Pod began."
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              metadata:
                default:
                  replicas: 3
                  storage:
                    size: 1Gi
                description: The members that keep metadata.
                properties:
                  coldBackup:
                    description: "Where what people have declared is kept too, for the day when all volumes are lost; unset: nowhere."
                    properties:
                      key:
                        default: url
                        description: The entry with the URL.
                        maxLength: 253
                        minLength: 1
                        type: string
                      secretName:
                        description: |-
                          A Secret of this namespace with `postgres://USER@HOST:PORT/DATABASE`. The password is in the URL, or in the entry
                          `password`. Another URL restarts the members one by one, another password none.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - secretName
                    type: object
                  encryption:
                    description: "Encrypts what the members keep on their volumes; it cannot be added or taken away later; unset: nothing is."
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
                  replicas:
                    default: 3
                    description: 1, 3 or 5; it cannot be changed later yet.
                    format: int64
                    maximum: 5.0
                    minimum: 1.0
                    type: integer
                    x-kubernetes-validations:
                    - message: "metadata needs an odd number of members: write 1, 3 or 5 (an even number survives no more failures than the odd one below)"
                      rule: self in [1, 3, 5]
                    - message: >-
                        changing the number of metadata members is not supported yet; it stays as it
                        was created
                      rule: self == oldSelf
                  resources:
                    description: CPU and memory of each.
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
                    x-kubernetes-validations:
                    - message: >-
                        a request must not be greater than its limit; raise the limit or lower the
                        request
                      rule: "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)"
                  storage:
                    default:
                      size: 1Gi
                    description: The volume of each.
                    properties:
                      class:
                        description: "The StorageClass; unset: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        default: 1Gi
                        description: Its size; it cannot be changed later yet.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .size
                      message: the volume is too small for metadata; write 64Mi or more
                      rule: quantity(string(self.size)).compareTo(quantity('64Mi')) >= 0
                    - fieldPath: .size
                      message: volume growth is not supported yet; leave the size as it was created
                      rule: quantity(string(self.size)).compareTo(quantity(string(oldSelf.size))) <= 0
                    - fieldPath: .size
                      message: a volume cannot shrink; leave the size as it was created
                      rule: quantity(string(self.size)).compareTo(quantity(string(oldSelf.size))) >= 0
                    - fieldPath: .class
                      message: the StorageClass cannot be changed; members keep their volumes
                      rule: >-
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                type: object
                x-kubernetes-validations:
                - fieldPath: .encryption
                  message: >-
                    encryption of metadata cannot be switched on or off later; create another
                    ControlPlane, and restore a backup there
                  rule: has(self.encryption) == has(oldSelf.encryption)
              paused:
                description: "The operator changes nothing while it is true; unset: false."
                type: boolean
              persistentVolumeClaimRetentionPolicy:
                description: What happens to the volumes of the members.
                properties:
                  whenDeleted:
                    default: Retain
                    description: Whether they stay when the ControlPlane is deleted.
                    enum:
                    - Retain
                    - Delete
                    type: string
                type: object
              podTemplate:
                description: What else the Pods should have.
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
                        x-kubernetes-validations:
                        - message: labels that begin with undb.io/ belong to the operator; use another prefix
                          rule: self.all(k, !k.startsWith('undb.io/'))
                    type: object
                  spec:
                    default: {}
                    description: "Parts of a Pod's spec: nodeSelector, tolerations, imagePullSecrets, containers and others."
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              tls:
                default:
                  enabled: true
                description: Certificates between all processes and for clients.
                properties:
                  enabled:
                    default: true
                    description: >-
                      Whether processes speak TLS, with certificates that the operator makes and
                      renews.
                    type: boolean
                    x-kubernetes-validations:
                    - message: "TLS cannot be switched on or off later: processes of both kinds would not understand each other; create another ControlPlane"
                      rule: self == oldSelf
                type: object
              tokenReview:
                description: "Lets Pods log in with tokens of their ServiceAccounts, for the audience `NAME-access.NAMESPACE.svc`; unset: they cannot."
                properties:
                  serviceAccountName:
                    description: >-
                      The ServiceAccount of the access Pods; it must be allowed to create
                      TokenReviews.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - serviceAccountName
                type: object
              tuning:
                description: What cluster control decides by.
                properties:
                  balanceReplicas:
                    description: "Whether replicas move by themselves for balance, zones and roll groups; unset: they do."
                    type: boolean
                  disconnectedSeconds:
                    description: "Seconds of silence until nothing new is placed on it; unset: 20."
                    format: int64
                    maximum: 3600.0
                    minimum: 2.0
                    type: integer
                  downSeconds:
                    description: "Seconds of silence until its replicas are made again elsewhere; unset: 1800."
                    format: int64
                    maximum: 604800.0
                    minimum: 10.0
                    type: integer
                  sharesWork:
                    description: |-
                      Whether the processes of control share the tables, or one does everything and the others stand by; unset: three or
                      more share them.
                    type: boolean
                type: object
                x-kubernetes-validations:
                - fieldPath: .downSeconds
                  message: >-
                    a store is disconnected before it is down; write downSeconds (1800 if unset)
                    greater than disconnectedSeconds (20 if unset)
                  rule: "(has(self.disconnectedSeconds) ? self.disconnectedSeconds : 20) < (has(self.downSeconds) ? self.downSeconds : 1800)"
            type: object
          status:
            description: What is.
            properties:
              accessReadyReplicas:
                description: Access processes that are ready.
                format: int64
                minimum: 0.0
                type: integer
              clientSecret:
                description: "The Secret with what a client needs: endpoint, token, ca.crt."
                type: string
              clusterId:
                description: Identity of this UNDB; stores of another one are refused.
                type: string
              coldBackupLagSeconds:
                description: "For how long the cold backup has been behind, in steps of ten; unset: there is none, or nobody can tell."
                format: int64
                minimum: 0.0
                type: integer
              conditions:
                description: >-
                  Ready, Reconciling, Stalled, Degraded; ColdBackupCurrent if there is one;
                  MetadataLost once it was.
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
              controlReadyReplicas:
                description: Control processes that are ready.
                format: int64
                minimum: 0.0
                type: integer
              endpoint:
                description: "Where clients ask: HOST:PORT inside the cluster."
                type: string
              image:
                description: The image in use.
                type: string
              members:
                description: All members of metadata.
                items:
                  description: A member of metadata.
                  properties:
                    image:
                      description: The image that it runs.
                      type: string
                    leader:
                      description: Whether it leads.
                      type: boolean
                    memberId:
                      description: Its id in the group.
                      format: int64
                      minimum: 0.0
                      type: integer
                    name:
                      description: Its Pod.
                      type: string
                    ready:
                      description: Whether it is caught up.
                      type: boolean
                  type: object
                maxItems: 9
                type: array
              mode:
                description: "How much cluster control does by itself: lively, steady or frozen; unset: nobody can tell."
                type: string
              observedGeneration:
                description: The generation of the spec that this status is about.
                format: int64
                type: integer
              readyMembers:
                description: Members of metadata that are caught up.
                format: int64
                minimum: 0.0
                type: integer
              recovery:
                description: Of the last time that all volumes of metadata were lost.
                properties:
                  doubts:
                    description: What speaks against a recovery now. Who approves it accepts that.
                    items:
                      type: string
                    type: array
                  holes:
                    description: Ranges of keys that no store had.
                    format: int64
                    minimum: 0.0
                    type: integer
                  id:
                    description: "What the annotation `undb.io/recover` must say. It is of this loss and this report; unset: there is nothing to approve."
                    type: string
                  report:
                    description: What the dry run has found, for a person.
                    items:
                      type: string
                    type: array
                  reportedAt:
                    description: >-
                      When the report was made, the last time that metadata was seen lost. An older
                      Table is never made anew, empty.
                    format: date-time
                    type: string
                type: object
              version:
                description: The tag of the image, once every process runs it.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must have 1 to 40 of a-z, 0-9 and -, begin with a letter and end
            with a letter or digit; names of Pods and Services are made from it
          rule: >-
            self.metadata.name.size() <= 40 &&
            self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
    selectableFields: []
    served: true
    storage: true
    subresources:
      status: {}
