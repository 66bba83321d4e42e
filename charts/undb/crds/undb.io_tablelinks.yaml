# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: tablelinks.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: TableLink
    plural: tablelinks
    shortNames:
    - utl
    singular: tablelink
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.table
      name: Table
      type: string
    - jsonPath: .status.progress.role
      name: Role
      type: string
    - jsonPath: .status.progress.phase
      name: Phase
      type: string
    - jsonPath: .status.progress.primary
      name: Primary
      type: string
    - jsonPath: .status.progress.epoch
      name: Epoch
      type: integer
    - jsonPath: .status.progress.lagMs
      name: Lag-Ms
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
    - jsonPath: .status.progress.conflicts
      name: Conflicts
      priority: 1
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Replicates a Table between sites, and names its primary site.
        properties:
          spec:
            description: Desired state of the TableLink.
            properties:
              allowUnencrypted:
                description: "Allows the link although the table is on encrypted stores at this site, and on unencrypted stores at another. Default: false."
                type: boolean
              bytesPerSecond:
                description: "Limit of the compressed data that this site receives from each other site. Default: no limit."
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                x-kubernetes-int-or-string: true
              controlPlaneRef:
                description: "Kubernetes only. The ControlPlane to use. Default: the oldest in the namespace."
                properties:
                  name:
                    description: Name of a ControlPlane in the same namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              ignoreHashTags:
                description: "Links the table even if it has literal keys at only some sites. Default: false."
                type: boolean
              maxClockSkewSeconds:
                description: "A change that is further ahead of this site's clock waits. Default: 5."
                format: int64
                minimum: 0
                type: integer
              mode:
                default: Standby
                description: "`Standby`: only the primary takes writes. `Active`: every site does. Immutable."
                enum:
                - Standby
                - Active
                type: string
              paused:
                description: "Stops this site from receiving changes. Default: false."
                type: boolean
              primary:
                description: >-
                  The primary site. The highest epoch at any site wins, so one edit starts a
                  switchover.
                properties:
                  acceptDamage:
                    description: "With `force`, fails over even if this site holds only parts of some values or transactions. Default: false."
                    type: boolean
                  epoch:
                    description: Begins at 1. Raise it whenever `site` changes.
                    format: int64
                    maximum: 1000000000
                    minimum: 1
                    type: integer
                  force:
                    description: "Fails over without the other sites, which can lose writes. It counts only at the new primary. Default: false."
                    type: boolean
                  site:
                    description: A name in `sites`.
                    maxLength: 63
                    minLength: 1
                    type: string
                required:
                - epoch
                - site
                type: object
              site:
                description: The name of this site in `sites`. Immutable.
                maxLength: 63
                minLength: 1
                type: string
              sites:
                description: "All sites, including this one: at most 7."
                items:
                  description: One site of a link.
                  properties:
                    endpoint:
                      description: HOST:PORT of the site's link processes.
                      type: string
                    id:
                      description: From 1 to 7. It becomes part of the versions that the site writes.
                      format: int64
                      maximum: 7
                      minimum: 1
                      type: integer
                    name:
                      description: The site's name.
                      maxLength: 63
                      minLength: 1
                      type: string
                    secretName:
                      description: |-
                        The Secret that opens this site: `token`, and `ca.crt` if the endpoint uses TLS. Only a cluster without tokens
                        may omit it.
                      type: string
                  required:
                  - endpoint
                  - id
                  - name
                  type: object
                maxItems: 7
                minItems: 1
                type: array
                x-kubernetes-validations:
                - message: each site needs a name and an id of its own
                  rule: >-
                    self.all(a, self.exists_one(b, b.id == a.id) && self.exists_one(b, b.name ==
                    a.name))
              table:
                description: >-
                  The Table to replicate. It has this name at every site, and needs
                  `spec.changes`. Immutable.
                maxLength: 63
                minLength: 1
                type: string
            required:
            - primary
            - site
            - sites
            - table
            type: object
            x-kubernetes-validations:
            - message: table, site and mode cannot be changed; delete the TableLink and apply a new one
              rule: >-
                self.table == oldSelf.table && self.site == oldSelf.site && self.mode ==
                oldSelf.mode
            - message: site and primary.site must be names in sites
              rule: >-
                self.sites.exists(s, s.name == self.site) && self.sites.exists(s, s.name ==
                self.primary.site)
          status:
            description: Observed state of the TableLink.
            properties:
              conditions:
                description: >-
                  Ready (the table is replicating), Primary (this site is the primary),
                  Reconciling, Stalled.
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
              progress:
                description: The state as reported by the control plane.
                properties:
                  conflicts:
                    description: >-
                      Writes of other sites that lost against a newer write here, since the link
                      process started.
                    format: int64
                    minimum: 0
                    type: integer
                  epoch:
                    description: The highest epoch that this site knows.
                    format: int64
                    minimum: 0
                    type: integer
                  failoverWatermarkMs:
                    description: "After a forced failover to this site: writes acknowledged before this time, in milliseconds since 1970, are here."
                    format: int64
                    minimum: 0
                    type: integer
                  lagMs:
                    description: The highest `lagMs` of the other sites.
                    format: int64
                    minimum: 0
                    type: integer
                  peers:
                    description: The other sites.
                    items:
                      description: How a site receives the changes of another.
                      properties:
                        lagMs:
                          description: The age of the watermark. It is up to about 4 seconds while a shard is idle.
                          format: int64
                          minimum: 0
                          type: integer
                        peerLagMs:
                          description: The highest lag at the other site.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: Why no changes arrive, if none do.
                          type: string
                        records:
                          description: Records written here, since the link process started.
                          format: int64
                          minimum: 0
                          type: integer
                        site:
                          description: The other site.
                          type: string
                        state:
                          description: Waiting, Copying, Replicating, Paused, Interrupted, ClockAhead or NeedsRepair.
                          type: string
                        watermarkMs:
                          description: >-
                            Every write that the other site acknowledged before this time, in milliseconds
                            since 1970, is here.
                          format: int64
                          minimum: 0
                          type: integer
                      type: object
                    type: array
                  phase:
                    description: >-
                      Pending, Copying, Replicating, Paused, Switching, Interrupted, ClockAhead,
                      NeedsRepair, Repairing or Removed.
                    type: string
                  primary:
                    description: The primary site, as far as this site knows.
                    type: string
                  ready:
                    description: Whether the phase is Replicating.
                    type: boolean
                  reason:
                    description: What the link is waiting for, or why it stopped.
                    type: string
                  role:
                    description: >-
                      Primary, Standby or Secondary (a site of an active link that is not the
                      primary).
                    type: string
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
    - jsonPath: .spec.table
    served: true
    storage: true
    subresources:
      status: {}
