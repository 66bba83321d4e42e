# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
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
        description: A team or a business with tables of its own, which bound all its policies.
        properties:
          spec:
            description: A team or a business with tables of its own.
            properties:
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
              tables:
                description: "Its tables: names, or beginnings such as `shop-*`. No policy of the tenant reaches beyond them."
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
              message: a Tenant cannot go over to another ControlPlane; create another Tenant there
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
          status:
            description: What is, of an object that the control plane only has to know.
            properties:
              appliedGeneration:
                description: >-
                  The last generation that was taken as a whole. If a later one is refused, this
                  one stays in force.
                format: int64
                type: integer
              conditions:
                description: Ready, Reconciling, Stalled.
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
            metadata.name must have 1 to 63 of a-z, 0-9 and -, with a letter or digit at
            both ends
          rule: >-
            self.metadata.name.size() <= 63 &&
            self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
    selectableFields:
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      status: {}
