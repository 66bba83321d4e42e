# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: accesspolicies.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: AccessPolicy
    plural: accesspolicies
    shortNames:
    - uap
    singular: accesspolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.tenant
      name: Tenant
      type: string
    - jsonPath: .spec.secretName
      name: Secret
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
    - jsonPath: .spec.subjects
      name: Subjects
      priority: 1
      type: string
    - jsonPath: .spec.rules
      name: Rules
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
          Grants roles on the tables of a Tenant, and can create a Secret with
          credentials for an application.
        properties:
          spec:
            description: "Desired state of the AccessPolicy. Policies are additive: none takes a right away."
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
              rules:
                description: The rights to grant.
                items:
                  description: A role on tables, or on some of their keys.
                  properties:
                    allKeys:
                      description: Applies the rule to every key. The `admin` role always does.
                      type: boolean
                    prefixes:
                      description: >-
                        Limits the rule to keys with these prefixes. A `read` or `write` rule needs
                        either this or `allKeys`.
                      items:
                        maxLength: 128
                        minLength: 1
                        type: string
                      maxItems: 64
                      minItems: 1
                      type: array
                    role:
                      description: "`write` includes `read`. `admin` can also apply and delete the tables."
                      enum:
                      - read
                      - write
                      - admin
                      type: string
                    tables:
                      description: Table names, or prefixes such as `shop-*`. `*` means all of the tenant's tables.
                      items:
                        maxLength: 64
                        minLength: 1
                        pattern: ^[-a-z0-9]*\*?$
                        type: string
                      maxItems: 64
                      minItems: 1
                      type: array
                  required:
                  - role
                  - tables
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .prefixes
                    message: "the rule must specify its keys: set either prefixes or allKeys: true"
                    rule: >-
                      self.role == 'admin' || has(self.prefixes) != (has(self.allKeys) &&
                      self.allKeys)
                  - fieldPath: .prefixes
                    message: "the admin role cannot be limited to key prefixes; use role: write, or remove prefixes"
                    rule: self.role != 'admin' || !has(self.prefixes)
                maxItems: 64
                minItems: 1
                type: array
              secretName:
                description: |-
                  A Secret to create, with `endpoint`, `ca.crt`, `user` and a `token` that has these rights. It is deleted with
                  the policy.
                maxLength: 253
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                type: string
              subjects:
                description: The identities that get the rights. Each belongs to one tenant.
                items:
                  description: An identity that gets rights. Set exactly one field.
                  properties:
                    certificate:
                      description: The common name of a client certificate issued by the cluster's CA.
                      maxLength: 185
                      minLength: 1
                      type: string
                    serviceAccount:
                      description: A Kubernetes ServiceAccount, as `NAMESPACE/NAME`.
                      maxLength: 187
                      pattern: ^[^/]+/[^/]+$
                      type: string
                    user:
                      description: A user who authenticates with a token.
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                  type: object
                  x-kubernetes-validations:
                  - message: set exactly one of user, certificate, serviceAccount
                    rule: "(has(self.user) ? 1 : 0) + (has(self.certificate) ? 1 : 0) + (has(self.serviceAccount) ? 1 : 0) == 1"
                maxItems: 63
                minItems: 1
                type: array
              tenant:
                description: The tenant that owns the subjects and the tables. Immutable.
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
                x-kubernetes-validations:
                - message: the tenant of a policy cannot be changed; create another AccessPolicy
                  rule: self == oldSelf
            required:
            - rules
            - tenant
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: an AccessPolicy cannot move to another ControlPlane; create another AccessPolicy
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
            - fieldPath: .subjects
              message: the policy grants access to nobody; set subjects or secretName
              rule: has(self.subjects) || has(self.secretName)
            - fieldPath: .secretName
              message: >-
                secretName cannot be changed or removed once set; create another AccessPolicy
                and delete this one
              rule: "!has(oldSelf.secretName) || (has(self.secretName) && self.secretName == oldSelf.secretName)"
          status:
            description: Observed state of the object.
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
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must be 1 to 56 characters from a-z, 0-9 and -, with a letter or
            digit at both ends; a user name is derived from it
          rule: >-
            self.metadata.name.size() <= 56 &&
            self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
    selectableFields:
    - jsonPath: .spec.tenant
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      status: {}
