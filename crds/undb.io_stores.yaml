# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: stores.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: Store
    plural: stores
    shortNames:
    - ust
    singular: store
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.storeId
      name: Id
      type: integer
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.leaders
      name: Leaders
      type: integer
    - jsonPath: .status.shards
      name: Shards
      type: integer
    - jsonPath: .status.nodeName
      name: Node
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
    - jsonPath: .spec.offline
      name: Offline
      priority: 1
      type: boolean
    - jsonPath: .status.drainProgressPercent
      name: Drained-%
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
          One store of a StoreCluster, created by the operator. Only spec.offline may be
          changed.
        properties:
          spec:
            description: Desired state of the Store.
            properties:
              offline:
                default: false
                description: Set to true to drain the store, remove it and replace it with a new one.
                type: boolean
              ordinal:
                description: The store's number in its StoreCluster. Never reused.
                format: int64
                minimum: 0
                type: integer
                x-kubernetes-validations:
                - message: the ordinal of a Store is fixed; only offline may be changed
                  rule: self == oldSelf
              replicas:
                default: 1
                description: Always 1, so that a PodDisruptionBudget can count the Pod.
                format: int64
                minimum: 0
                type: integer
                x-kubernetes-validations:
                - message: a Store always has one Pod; change replicas of its StoreCluster instead
                  rule: self == 1
              storeCluster:
                description: The StoreCluster that owns the store.
                maxLength: 40
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: a Store cannot move to another StoreCluster; only offline may be changed
                  rule: self == oldSelf
              templateHash:
                default: ""
                description: >-
                  Hash of the desired Pod template. A Pod with another hash is restarted
                  gracefully.
                maxLength: 63
                type: string
            required:
            - ordinal
            - storeCluster
            type: object
          status:
            description: Observed state of the Store.
            properties:
              conditions:
                description: Ready, Serving, Drained, Reconciling, Stalled.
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
              drainProgressPercent:
                description: Progress of a drain, 0 to 100.
                format: int64
                minimum: 0
                type: integer
              leaders:
                description: Shards that the store leads.
                format: int64
                minimum: 0
                type: integer
              message:
                description: Human-readable explanation of the reason.
                type: string
              nodeName:
                description: The node that runs the Pod, or that ran it last.
                type: string
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
              phase:
                description: Pending, Starting, Serving, Stopping, Draining, Drained, Lost or Unknown.
                type: string
              podUid:
                description: UID of the store's Pod.
                type: string
              reason:
                description: Machine-readable reason why the store is not Serving.
                type: string
              replicas:
                description: "Number of Pods: 0 or 1."
                format: int64
                minimum: 0
                type: integer
              selector:
                description: Label selector of the Pod.
                type: string
              shards:
                description: Shards with a replica on the store.
                format: int64
                minimum: 0
                type: integer
              storeId:
                description: The store's id in the control plane, also stored on its disk.
                format: int64
                minimum: 0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            the operator creates Stores and names them <storeCluster>-<ordinal>; to add a
            store, raise replicas of the StoreCluster
          rule: >-
            self.metadata.name.startsWith(self.spec.storeCluster + '-') &&
            self.metadata.name.matches('-(0|[1-9][0-9]*)$')
    selectableFields:
    - jsonPath: .spec.storeCluster
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
