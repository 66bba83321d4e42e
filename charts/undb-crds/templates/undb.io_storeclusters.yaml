# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: storeclusters.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: StoreCluster
    plural: storeclusters
    shortNames:
    - usc
    singular: storecluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.replicas
      name: Stores
      type: integer
    - jsonPath: .status.readyReplicas
      name: Stores-Ready
      type: integer
    - jsonPath: .status.updatedReplicas
      name: Updated
      type: integer
    - jsonPath: .status.shards.total
      name: Shards
      type: integer
    - jsonPath: .status.shards.degraded
      name: Degraded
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
    - jsonPath: .status.blockedBy[0].message
      name: Blocked-By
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
        description: "A class of stores: how many, which engine, which volumes."
        properties:
          spec:
            description: What is wanted of a class of stores.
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
              disruptionPolicy:
                description: "Kubernetes only: what guards shards while Pods go."
                properties:
                  evictionWebhook:
                    default: Enforce
                    description: "Enforce: an eviction begins a restart in order. Off: it is refused, and nothing begins."
                    enum:
                    - Enforce
                    - "Off"
                    type: string
                type: object
              encryption:
                description: "Kubernetes only: encrypts all that the stores keep; it cannot be added or taken away later; unset: nothing is."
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
              engine:
                default:
                  separation:
                    threshold: 1Ki
                  type: separated
                description: How they keep data.
                properties:
                  cache:
                    description: Where values are cached.
                    enum:
                    - page
                    - block
                    - direct
                    type: string
                  diskBytesPerSecond:
                    description: |-
                      Kubernetes only: what a store may read from its disk and write to it together, for disks that it shares with
                      others; at least 8Mi; unset: no limit.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  memory:
                    description: |-
                      Kubernetes only: memory for the caches and write buffers of one store; unset: two fifths of its memory limit,
                      or 256Mi without a limit.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  separation:
                    default:
                      threshold: 1Ki
                    description: "For `separated`: from which size on."
                    properties:
                      threshold:
                        default: 1Ki
                        description: >-
                          Values of this size and more stay out of the index; at most 1Mi. A change holds
                          for new tables.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .threshold
                      message: >-
                        this is too large; write at most 1Mi, or engine type lsm to keep every value in
                        the index
                      rule: quantity(string(self.threshold)).compareTo(quantity('1Mi')) <= 0
                  type:
                    default: separated
                    description: |-
                      How values are kept; it cannot be changed later. `separated` writes them once and suits 1 to 32 KB; `lsm` suits a
                      few bytes; `device` is `separated` on a block device, without a file system; `sled` is experimental.
                    enum:
                    - separated
                    - lsm
                    - sled
                    - device
                    type: string
                    x-kubernetes-validations:
                    - message: the engine cannot be changed; create another StoreCluster and tables there
                      rule: self == oldSelf
                type: object
                x-kubernetes-validations:
                - fieldPath: .memory
                  message: this is too little for a store to run; write 16Mi or more
                  rule: "!has(self.memory) || quantity(string(self.memory)).compareTo(quantity('16Mi')) >= 0"
                - fieldPath: .diskBytesPerSecond
                  message: a large value would not be written in time; write 8Mi or more
                  rule: "!has(self.diskBytesPerSecond) || quantity(string(self.diskBytesPerSecond)).compareTo(quantity('8Mi')) >= 0"
              image:
                description: "Kubernetes only: the container image; unset: that of the ControlPlane when the first store began."
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              paused:
                description: "Kubernetes only: the operator begins nothing new while it is true; unset: false."
                type: boolean
              persistentVolumeClaimRetentionPolicy:
                description: "Kubernetes only: what happens to volumes."
                properties:
                  whenDeleted:
                    default: Retain
                    description: Whether they stay when the StoreCluster is deleted.
                    enum:
                    - Retain
                    - Delete
                    type: string
                  whenScaled:
                    default: Retain
                    description: Whether its volume stays when a store leaves because there are to be fewer.
                    enum:
                    - Retain
                    - Delete
                    type: string
                type: object
              podTemplate:
                description: "Kubernetes only: what else the Pods should have."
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
              replacementPolicy:
                description: "Kubernetes only: when a lost store is replaced."
                properties:
                  afterSeconds:
                    default: 1800
                    description: >-
                      Seconds for which its node is NotReady or gone before it counts as lost. Never
                      a cordoned node.
                    format: int64
                    maximum: 604800.0
                    minimum: 60.0
                    type: integer
                  mode:
                    default: Automatic
                    description: "`Automatic`: by the operator. `Manual`: by you, with `offline: true` of the Store."
                    enum:
                    - Automatic
                    - Manual
                    type: string
                type: object
              replicas:
                default: 3
                description: |-
                  How many stores, 1 to 1000. Outside Kubernetes nobody starts them: fewer show as
                  InsufficientStores.
                format: int64
                maximum: 1000.0
                minimum: 1.0
                type: integer
              resources:
                description: "Kubernetes only: CPU and memory of each store."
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
                  size: 10Gi
                description: Where they keep it.
                properties:
                  cache:
                    description: "Kubernetes only: a cache of index blocks and values, on a volume that comes and goes with the Pod; unset: none."
                    properties:
                      class:
                        description: "The StorageClass; unset: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      inMemory:
                        description: "True: in memory, as a part of the store's limit, and not on a volume of `class`; unset: false."
                        type: boolean
                      size:
                        description: Its size, 16Mi or more.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .size
                      message: this is too little for a cache; write 16Mi or more
                      rule: quantity(string(self.size)).compareTo(quantity('16Mi')) >= 0
                  class:
                    description: "Kubernetes only: the StorageClass; unset: the cluster's default."
                    maxLength: 253
                    minLength: 1
                    type: string
                  device:
                    description: "Kubernetes only: the block volume of engine type `device`, for log, index and values."
                    properties:
                      class:
                        description: "The StorageClass; unset: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        description: Its size, 256Mi or more; it cannot be changed later yet.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - message: "log, values and device stay as they were created: stores keep their volumes; create another StoreCluster"
                      rule: >-
                        quantity(string(self.size)).compareTo(quantity(string(oldSelf.size))) == 0 &&
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                    - fieldPath: .size
                      message: this volume is too small for a store; write 256Mi or more
                      rule: quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0
                  log:
                    description: "Kubernetes only: a volume for the log, on a disk that syncs fast; unset: it lies on the store's volume."
                    properties:
                      class:
                        description: "The StorageClass; unset: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        description: Its size, 256Mi or more; it cannot be changed later yet.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - message: "log, values and device stay as they were created: stores keep their volumes; create another StoreCluster"
                      rule: >-
                        quantity(string(self.size)).compareTo(quantity(string(oldSelf.size))) == 0 &&
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                    - fieldPath: .size
                      message: this volume is too small for a store; write 256Mi or more
                      rule: quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0
                  size:
                    default: 10Gi
                    description: "Kubernetes only: the size of each store's volume; it cannot be changed later yet."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  values:
                    description: "Kubernetes only: a volume for the values that have left the log; unset: they lie on the store's volume."
                    properties:
                      class:
                        description: "The StorageClass; unset: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        description: Its size, 256Mi or more; it cannot be changed later yet.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - message: "log, values and device stay as they were created: stores keep their volumes; create another StoreCluster"
                      rule: >-
                        quantity(string(self.size)).compareTo(quantity(string(oldSelf.size))) == 0 &&
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                    - fieldPath: .size
                      message: this volume is too small for a store; write 256Mi or more
                      rule: quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0
                type: object
                x-kubernetes-validations:
                - fieldPath: .size
                  message: this is too little for a log of several segments; write 256Mi or more
                  rule: quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0
                - fieldPath: .size
                  message: >-
                    volume growth is not supported yet; create another StoreCluster with larger
                    volumes, or more stores
                  rule: quantity(string(self.size)).compareTo(quantity(string(oldSelf.size))) <= 0
                - fieldPath: .size
                  message: a volume cannot shrink; create another StoreCluster with smaller volumes
                  rule: quantity(string(self.size)).compareTo(quantity(string(oldSelf.size))) >= 0
                - fieldPath: .class
                  message: "the StorageClass cannot be changed: stores keep their volumes; create another StoreCluster"
                  rule: >-
                    has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                    oldSelf.class)
                - message: "log, values and device stay as they were created: stores keep their volumes; create another StoreCluster"
                  rule: has(self.log) == has(oldSelf.log) && has(self.values) == has(oldSelf.values)
                - message: a device holds log and values too; leave storage.log and storage.values out
                  rule: "!has(self.device) || (!has(self.log) && !has(self.values))"
              topology:
                description: "Kubernetes only: where Pods may run."
                properties:
                  spread:
                    default: topology.kubernetes.io/zone
                    description: |-
                      The node label over whose values stores are spread evenly, for example the zone. Copies of a
                      shard are kept in different ones while there are enough.
                    maxLength: 316
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        this is the key of a node label, for example topology.kubernetes.io/zone or
                        kubernetes.io/hostname
                      rule: >-
                        self.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$')
                type: object
              updateStrategy:
                description: "Kubernetes only: how a change rolls out."
                properties:
                  maxUnavailable:
                    description: A number of stores or a share of them, for example 3 or 10%.
                    maxLength: 32
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: write a number of stores, 1 or more, or a share of them, 1% to 100%
                      rule: string(self).matches('^([1-9][0-9]{0,5}|([1-9][0-9]?|100)%)$')
                  onTimeout:
                    default: Block
                    description: "Has one value and changes nothing: a roll has no timeout, and waits until the gate lets a store restart."
                    enum:
                    - Block
                    type: string
                  type:
                    default: RollingUpdate
                    description: |-
                      `RollingUpdate`: the operator restarts stores, in waves. `OnDelete`: a store restarts when somebody
                      evicts its Pod.
                    enum:
                    - RollingUpdate
                    - OnDelete
                    type: string
                type: object
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: "stores cannot go over to another ControlPlane: their data belongs to this one; create another StoreCluster"
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
            - fieldPath: .storage.device
              message: >-
                engine type device needs storage.device, and no other engine takes it; write
                both or neither
              rule: (self.engine.type == 'device') == has(self.storage.device)
            - fieldPath: .storage.cache.size
              message: >-
                a cache in memory is a part of the container's limit; give it half of that at
                most
              rule: "!has(self.storage.cache) || !has(self.storage.cache.inMemory) || !self.storage.cache.inMemory || !has(self.resources) || !has(self.resources.limits) || !('memory' in self.resources.limits) || quantity(string(self.storage.cache.size)).add(quantity(string(self.storage.cache.size))).compareTo(quantity(string(self.resources.limits['memory']))) <= 0"
            - fieldPath: .engine.memory
              message: >-
                the engine's memory must be less than the container's limit, or the store is
                killed; leave about half of it to connections and the log
              rule: "!has(self.engine.memory) || !has(self.resources) || !has(self.resources.limits) || !('memory' in self.resources.limits) || quantity(string(self.engine.memory)).isLessThan(quantity(string(self.resources.limits['memory'])))"
            - fieldPath: .encryption
              message: >-
                encryption cannot be switched on or off later; create another StoreCluster, and
                move the tables there
              rule: has(self.encryption) == has(oldSelf.encryption)
            - fieldPath: .engine.type
              message: >-
                engine type sled writes its files by itself, and they would not be encrypted;
                take another engine
              rule: "!has(self.encryption) || self.engine.type != 'sled'"
          status:
            description: What is.
            properties:
              activeLeases:
                description: Permissions to stop stores that are held now.
                items:
                  description: A permission to stop stores.
                  properties:
                    expiresAt:
                      description: When it ends without a heartbeat.
                      format: date-time
                      type: string
                    holder:
                      description: Who holds it.
                      type: string
                    kind:
                      description: RESTART, REMOVE or REPLACE.
                      type: string
                    leaseId:
                      description: Its number in the control plane.
                      format: int64
                      minimum: 0.0
                      type: integer
                    phase:
                      description: How far the disruption is.
                      type: string
                    stores:
                      description: Names of the Stores.
                      items:
                        type: string
                      type: array
                  type: object
                maxItems: 16
                type: array
              availableReplicas:
                description: Of them, those that serve and are not being drained.
                format: int64
                minimum: 0.0
                type: integer
              blockedBy:
                description: What forbids the next step, the first ten.
                items:
                  description: One thing that forbids the next step.
                  properties:
                    message:
                      description: A sentence with what is there and what is needed.
                      type: string
                    range:
                      description: Its keys.
                      type: string
                    reason:
                      description: One word, for example TooFewVoters.
                      type: string
                    shard:
                      description: The shard, if it is one.
                      format: int64
                      minimum: 0.0
                      type: integer
                    since:
                      description: Since when.
                      format: date-time
                      type: string
                    table:
                      description: Its table.
                      type: string
                  type: object
                maxItems: 10
                type: array
              conditions:
                description: >-
                  Ready, Available, Progressing, Degraded, DisruptionAllowed, InUse, Reconciling,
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
              currentRevision:
                description: The template that stores ran before the change in progress.
                type: string
              image:
                description: The image in use.
                type: string
              message:
                description: One sentence on what happens now.
                type: string
              nextOrdinal:
                description: The number of the next store; numbers are never used again.
                format: int64
                minimum: 0.0
                type: integer
              observedGeneration:
                description: The generation of the spec that this status is about.
                format: int64
                type: integer
              offlineReplicas:
                description: Of them, those that are leaving.
                format: int64
                minimum: 0.0
                type: integer
              readyReplicas:
                description: "Of them, those whose Pod is Ready: every shard was caught up once since it began."
                format: int64
                minimum: 0.0
                type: integer
              replicas:
                description: Stores that exist.
                format: int64
                minimum: 0.0
                type: integer
              selector:
                description: Labels of the stores' Pods, as one selector.
                type: string
              shards:
                description: The shards that these stores keep.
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
              updateRevision:
                description: The template that stores get.
                type: string
              updatedReplicas:
                description: Of them, those whose Pod is as the spec wants it.
                format: int64
                minimum: 0.0
                type: integer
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
    selectableFields:
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
