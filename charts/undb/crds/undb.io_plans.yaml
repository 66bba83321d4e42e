# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: plans.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: Plan
    plural: plans
    shortNames:
    - upl
    singular: plan
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.stepsStarted
      name: Started
      type: integer
    - jsonPath: .status.summary
      name: Steps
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
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Steps that add or remove stores and move tables, as proposed by the planner.
          The operator creates the object, and carries out the steps once spec.approved is
          true.
        properties:
          spec:
            description: The proposal of the Plan, and the decisions about it.
            properties:
              advice:
                default: []
                description: Findings that have no step, most urgent kind first.
                items:
                  description: A finding that no step addresses.
                  properties:
                    kind:
                      description: The kind of finding.
                      enum:
                      - UnknownCapacity
                      - Quota
                      - HotKey
                      - Engine
                      - IdleTable
                      type: string
                    message:
                      description: The finding and what to do, in sentences.
                      type: string
                    subject:
                      description: The name of the table or, for `UnknownCapacity`, of the StoreCluster.
                      type: string
                  required:
                  - kind
                  - message
                  - subject
                  type: object
                type: array
              adviceOmitted:
                default: 0
                description: The number of findings beyond the first 100.
                format: int64
                minimum: 0
                type: integer
              approved:
                default: false
                description: Set this to true to have the steps carried out. Cannot be undone.
                type: boolean
                x-kubernetes-validations:
                - message: "an approval cannot be undone; set cancelled: true to stop the Plan"
                  rule: self || !oldSelf
              cancelled:
                default: false
                description: Set this to true so that no further step starts. Cannot be undone.
                type: boolean
                x-kubernetes-validations:
                - message: >-
                    a cancellation cannot be undone; wait for the next Plan, or run `undb plan
                    propose`
                  rule: self || !oldSelf
              controlPlaneRef:
                description: The ControlPlane that the plan belongs to.
                properties:
                  name:
                    description: Name of a ControlPlane in the same namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              createdMs:
                default: 0
                description: The Unix time in milliseconds at which the plan was proposed.
                format: int64
                minimum: 0
                type: integer
              retires:
                description: The StoreCluster that the plan empties, if that was requested.
                type: string
              shortfalls:
                default: []
                description: What remains unsolved after the steps.
                items:
                  description: >-
                    A StoreCluster that still breaks the capacity rule after the plan, or that a
                    retirement does not empty.
                  properties:
                    cpuMillicores:
                      default: 0
                      description: The CPU that is lacking.
                      format: int64
                      minimum: 0
                      type: integer
                    diskBytes:
                      default: 0
                      description: The disk capacity that is lacking.
                      format: int64
                      minimum: 0
                      type: integer
                    message:
                      default: ""
                      description: What is lacking and what to do, in sentences.
                      type: string
                    storeCluster:
                      default: ""
                      description: The StoreCluster.
                      type: string
                    storesNeeded:
                      description: The total number of stores that would meet the rule, if any number does.
                      format: int64
                      minimum: 0
                      type: integer
                  type: object
                type: array
              steps:
                default: []
                description: Scale-outs come first, then moves, then scale-ins.
                items:
                  description: One change, with its reason and its expected effect.
                  properties:
                    action:
                      description: The change.
                      oneOf:
                      - required:
                        - scale
                      - required:
                        - move
                      properties:
                        move:
                          description: Creates a TableMigration.
                          properties:
                            bytesPerSecond:
                              description: >-
                                The limit on the average copy rate, summed over all replicas. With 0, only the
                                stores limit it.
                              format: int64
                              minimum: 0
                              type: integer
                            from:
                              description: The source StoreCluster.
                              type: string
                            table:
                              description: The table's name.
                              type: string
                            tableId:
                              description: The table's ID, so that a new table of the same name is not moved.
                              format: int64
                              minimum: 0
                              type: integer
                            to:
                              description: The destination StoreCluster.
                              type: string
                            window:
                              description: >-
                                The daily period in UTC in which copies may start, such as `22:00-04:00`. If
                                absent, they start at any time.
                              type: string
                          required:
                          - bytesPerSecond
                          - from
                          - table
                          - tableId
                          - to
                          type: object
                        scale:
                          description: Sets a StoreCluster's `spec.replicas`.
                          properties:
                            from:
                              description: "`spec.replicas` before the step."
                              format: int64
                              minimum: 0
                              type: integer
                            storeCluster:
                              description: The StoreCluster to scale.
                              type: string
                            to:
                              description: "`spec.replicas` after the step."
                              format: int64
                              minimum: 0
                              type: integer
                          required:
                          - from
                          - storeCluster
                          - to
                          type: object
                      type: object
                    bytes:
                      description: The estimated keys and values to copy, summed over all replicas.
                      format: int64
                      minimum: 0
                      type: integer
                    durationSeconds:
                      description: >-
                        The estimated time from the first copy to the last at a copy rate of 16 MiB/s,
                        including hours outside the window.
                      format: int64
                      minimum: 0
                      type: integer
                    effects:
                      description: The effect on each StoreCluster. A move lists its source first.
                      items:
                        description: The use of a StoreCluster before and after a step.
                        properties:
                          after:
                            description: The use after this step.
                            properties:
                              cpuPercent:
                                description: >-
                                  The peak load as a percentage of the CPU limit, or absent if no store has
                                  reported a limit.
                                format: int64
                                minimum: 0
                                type: integer
                              diskPercent:
                                description: >-
                                  The disk need as a percentage of the capacity, or absent if no store has
                                  reported.
                                format: int64
                                minimum: 0
                                type: integer
                              stores:
                                description: The number of stores.
                                format: int64
                                minimum: 0
                                type: integer
                            required:
                            - stores
                            type: object
                          before:
                            description: The use after all earlier steps.
                            properties:
                              cpuPercent:
                                description: >-
                                  The peak load as a percentage of the CPU limit, or absent if no store has
                                  reported a limit.
                                format: int64
                                minimum: 0
                                type: integer
                              diskPercent:
                                description: >-
                                  The disk need as a percentage of the capacity, or absent if no store has
                                  reported.
                                format: int64
                                minimum: 0
                                type: integer
                              stores:
                                description: The number of stores.
                                format: int64
                                minimum: 0
                                type: integer
                            required:
                            - stores
                            type: object
                          storeCluster:
                            description: The StoreCluster.
                            type: string
                        required:
                        - after
                        - before
                        - storeCluster
                        type: object
                      type: array
                    reason:
                      description: Why the step is proposed, as a sentence.
                      type: string
                  required:
                  - action
                  - bytes
                  - durationSeconds
                  - effects
                  - reason
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-validations:
                - message: "the steps of a Plan cannot be changed; set cancelled: true, and the planner proposes a new Plan"
                  rule: self == oldSelf
            type: object
          status:
            description: Observed state of the Plan.
            properties:
              conditions:
                description: Ready (the plan awaits approval or has ended), Reconciling, Stalled.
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
                  Proposed, Approved, Running or Waiting; finally Done, Stale, Cancelled or
                  Superseded.
                type: string
              stepsStarted:
                description: The number of steps that have started.
                format: int64
                minimum: 0
                type: integer
              summary:
                description: The first steps in one line.
                type: string
            type: object
        required:
        - spec
        type: object
    selectableFields:
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      status: {}
