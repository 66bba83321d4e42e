# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: tenants.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: Tenant
    plural: tenants
    shortNames:
    - utn
    singular: tenant
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.tables
      name: Tables
      type: string
    - jsonPath: .status.used.tables
      name: Tables-Used
      type: integer
    - jsonPath: .spec.limits.tables
      name: Tables-Limit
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
    - jsonPath: .status.used
      name: Used
      priority: 1
      type: string
    - jsonPath: .spec.limits
      name: Limits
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
          A team or business that owns a set of tables. Its AccessPolicies apply only to
          those tables.
        properties:
          spec:
            description: Desired state of the Tenant.
            properties:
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
              defaultQuota:
                description: Applies to each quota field that one of these tables omits.
                properties:
                  bytes:
                    description: |-
                      Size of keys and values, counting one replica, at which writes other than deletes are rejected. Default: no
                      limit.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  bytesPerSecond:
                    description: "Bytes of keys and values read plus written per second. Default: no limit."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  requestsPerSecond:
                    description: "Reads plus writes per second, counting each key. Excess requests are told how long to wait. Default: no limit."
                    format: int64
                    minimum: 1
                    type: integer
                  softBytes:
                    description: "Size at which the status shows a warning, at most `bytes`. Default: no warning."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                type: object
                x-kubernetes-validations:
                - fieldPath: .bytes
                  message: 0 would reject every write; omit the field for no limit
                  rule: "!has(self.bytes) || quantity(string(self.bytes)).compareTo(quantity('1')) >= 0"
                - fieldPath: .bytesPerSecond
                  message: 0 would reject every request; omit the field for no limit
                  rule: "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0"
                - fieldPath: .softBytes
                  message: >-
                    softBytes must not exceed bytes, or the warning would come after writes are
                    rejected
                  rule: "!has(self.softBytes) || !has(self.bytes) || quantity(string(self.softBytes)).compareTo(quantity(string(self.bytes))) <= 0"
              limits:
                description: "Limits on the totals over these tables. Lowering one deletes nothing. Default: no limits."
                properties:
                  bytes:
                    description: Sum of `quota.bytes`.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  bytesPerSecond:
                    description: Sum of `quota.bytesPerSecond`.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  requestsPerSecond:
                    description: Sum of `quota.requestsPerSecond`.
                    format: int64
                    minimum: 0
                    type: integer
                  shards:
                    description: Number of shards.
                    format: int64
                    minimum: 0
                    type: integer
                  tables:
                    description: Number of tables.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
              namespaces:
                description: |-
                  Other namespaces whose Table resources may create and manage tables that match `tables`.
                  Removing a namespace deletes no data.
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  type: string
                maxItems: 256
                type: array
                x-kubernetes-list-type: set
              tables:
                description: >-
                  Table names, or prefixes such as `shop-*`. The tenant's policies apply only to
                  these tables.
                items:
                  maxLength: 64
                  minLength: 1
                  pattern: ^[-a-z0-9]*\*?$
                  type: string
                maxItems: 64
                minItems: 1
                type: array
            required:
            - tables
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: a Tenant cannot move to another ControlPlane; create another Tenant there
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
          status:
            description: Observed state of the Tenant.
            properties:
              appliedGeneration:
                description: >-
                  The last generation that was fully applied. It stays in effect if a later one
                  is rejected.
                format: int64
                type: integer
              conditions:
                description: Ready, Reconciling, Stalled.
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
              used:
                description: >-
                  What counts against `spec.limits`. Set only for a Tenant with limits or a
                  default quota.
                properties:
                  bytes:
                    description: Sum of `quota.bytes`.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  bytesPerSecond:
                    description: Sum of `quota.bytesPerSecond`.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  requestsPerSecond:
                    description: Sum of `quota.requestsPerSecond`.
                    format: int64
                    minimum: 0
                    type: integer
                  shards:
                    description: Number of shards.
                    format: int64
                    minimum: 0
                    type: integer
                  tables:
                    description: Number of tables.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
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
    selectableFields:
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      status: {}
