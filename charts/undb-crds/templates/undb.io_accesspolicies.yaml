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
        description: Who may do what with the tables of a Tenant, and the Secret of an application.
        properties:
          spec:
            description: Who may do what. Policies only add to one another.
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
              rules:
                description: What they may do.
                items:
                  description: A role on tables, or on some of their keys.
                  properties:
                    allKeys:
                      description: Every key of these tables, which the role `admin` always has.
                      type: boolean
                    prefixes:
                      description: >-
                        Only keys that begin with one of these. A rule that reads or writes has either
                        this or `allKeys`.
                      items:
                        maxLength: 128
                        minLength: 1
                        type: string
                      maxItems: 64
                      minItems: 1
                      type: array
                    role:
                      description: "`read`; `write`, which also reads; `admin`, which also applies and deletes the tables."
                      enum:
                      - read
                      - write
                      - admin
                      type: string
                    tables:
                      description: "Names, or beginnings such as `shop-*`; `*`: all of the tenant."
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
                    message: "say which keys: write either prefixes, or allKeys: true"
                    rule: >-
                      self.role == 'admin' || has(self.prefixes) != (has(self.allKeys) &&
                      self.allKeys)
                  - fieldPath: .prefixes
                    message: "who may delete a table is not confined to keys; write role: write, or leave prefixes out"
                    rule: self.role != 'admin' || !has(self.prefixes)
                maxItems: 64
                minItems: 1
                type: array
              secretName:
                description: >-
                  A Secret to make, with `endpoint`, `ca.crt`, `user` and a `token` that has the
                  rights too. It goes with the policy.
                maxLength: 253
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                type: string
              subjects:
                description: Who gets the rights. Each is of one tenant.
                items:
                  description: "Somebody who gets rights: exactly one of the fields."
                  properties:
                    certificate:
                      description: The common name of a client certificate of the cluster's CA.
                      maxLength: 185
                      minLength: 1
                      type: string
                    serviceAccount:
                      description: A ServiceAccount of Kubernetes, as `NAMESPACE/NAME`.
                      maxLength: 187
                      pattern: ^[^/]+/[^/]+$
                      type: string
                    user:
                      description: A user, who shows one of its tokens.
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                  type: object
                  x-kubernetes-validations:
                  - message: write exactly one of user, certificate, serviceAccount
                    rule: "(has(self.user) ? 1 : 0) + (has(self.certificate) ? 1 : 0) + (has(self.serviceAccount) ? 1 : 0) == 1"
                maxItems: 63
                minItems: 1
                type: array
              tenant:
                description: The tenant of the subjects and the tables; it cannot be changed later.
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
                x-kubernetes-validations:
                - message: a policy stays with its tenant; create another AccessPolicy
                  rule: self == oldSelf
            required:
            - rules
            - tenant
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: >-
                an AccessPolicy cannot go over to another ControlPlane, where it would be
                withdrawn instead; create another AccessPolicy
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
            - fieldPath: .subjects
              message: nobody gets these rights; write subjects, or a secretName
              rule: has(self.subjects) || has(self.secretName)
            - fieldPath: .secretName
              message: >-
                a Secret stays as long as its policy; create another AccessPolicy, and delete
                this one
              rule: "!has(oldSelf.secretName) || (has(self.secretName) && self.secretName == oldSelf.secretName)"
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
            metadata.name must have 1 to 56 of a-z, 0-9 and -, with a letter or digit at
            both ends; the name of a user is made from it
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
