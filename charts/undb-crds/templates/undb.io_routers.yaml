# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  name: routers.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: Router
    plural: routers
    shortNames:
    - urt
    singular: router
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.routingReadyReplicas
      name: Routing
      type: integer
    - jsonPath: .status.proxyReadyReplicas
      name: Proxies
      type: integer
    - jsonPath: .status.endpoint
      name: Endpoint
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
    - jsonPath: .spec.tenants
      name: Tenants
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
        description: Processes that hand out routes, and proxies that speak Redis and HTTP.
        properties:
          spec:
            description: What is wanted of a router group.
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
              graceSeconds:
                description: |-
                  A tenant that was struck from `tenants` is refused so many seconds after its move, or after this was changed. Unset: it
                  is served on, since its Redis, HTTP and Bolt clients may know no other proxies.
                format: int64
                minimum: 0.0
                type: integer
              graph:
                description: "The graph proxies, which speak openCypher over Bolt, and HTTP; unset: none."
                properties:
                  replicas:
                    default: 2
                    description: How many.
                    format: int64
                    maximum: 1000.0
                    minimum: 0.0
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
                  serviceAnnotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the Service, for example for a load balancer.
                    maxProperties: 64
                    type: object
                  serviceType:
                    description: "How the Service of the proxies is reached; unset: ClusterIP."
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                  tables:
                    description: |-
                      The Tables that are served; the first is that of `SELECT 0`, or of a Bolt client that names no database. Unset:
                      `default`, and for graph proxies `graph`.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: atomic
                    x-kubernetes-validations:
                    - message: "these are names of Tables: a-z, 0-9 and -, with a letter or digit at both ends"
                      rule: self.all(t, t.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'))
                  tls:
                    description: TLS towards their clients.
                    properties:
                      enabled:
                        default: false
                        description: Whether these clients must speak TLS.
                        type: boolean
                    type: object
                type: object
              image:
                description: "The container image; unset: that of the ControlPlane when the first Pod began."
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              limits:
                description: What each of these tenants may take of each process.
                properties:
                  commandsPerSecond:
                    description: "Redis commands and HTTP requests in a second; unset: no limit."
                    format: int64
                    minimum: 1.0
                    type: integer
                  connections:
                    description: "Connections; unset: 1000."
                    format: int64
                    minimum: 1.0
                    type: integer
                  memory:
                    description: "Commands, unread answers and subscribed names that are held for it, at least 1Mi; unset: 128Mi."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  requestsPerSecond:
                    description: "Questions for routes, discoveries and logins in a second; a route counts once more for each 500 shards; unset: 1000."
                    format: int64
                    minimum: 1.0
                    type: integer
                  streams:
                    description: "Subscriptions to routes, and calls and HTTP requests under way; unset: 2000."
                    format: int64
                    minimum: 1.0
                    type: integer
                type: object
              paused:
                description: "The operator changes nothing while it is true; unset: false."
                type: boolean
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
              proxy:
                default:
                  replicas: 2
                description: The proxies, which speak the Redis protocol and HTTP.
                properties:
                  replicas:
                    default: 2
                    description: How many.
                    format: int64
                    maximum: 1000.0
                    minimum: 0.0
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
                  serviceAnnotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the Service, for example for a load balancer.
                    maxProperties: 64
                    type: object
                  serviceType:
                    description: "How the Service of the proxies is reached; unset: ClusterIP."
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                  tables:
                    description: |-
                      The Tables that are served; the first is that of `SELECT 0`, or of a Bolt client that names no database. Unset:
                      `default`, and for graph proxies `graph`.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: atomic
                    x-kubernetes-validations:
                    - message: "these are names of Tables: a-z, 0-9 and -, with a letter or digit at both ends"
                      rule: self.all(t, t.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'))
                  tls:
                    description: TLS towards their clients.
                    properties:
                      enabled:
                        default: false
                        description: Whether these clients must speak TLS.
                        type: boolean
                    type: object
                type: object
              routing:
                default:
                  replicas: 2
                description: The processes that hand out routes to SDKs and proxies.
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
              tenants:
                description: |-
                  The tenants that it serves, and no other Router does; unset: all that no Router names. The list may change, but cannot be
                  added or left out later.
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  type: string
                maxItems: 10000
                minItems: 1
                type: array
                x-kubernetes-list-type: set
            type: object
            x-kubernetes-validations:
            - fieldPath: .controlPlaneRef
              message: a Router cannot go over to another ControlPlane; create another Router
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
            - fieldPath: .tenants
              message: >-
                a Router serves some tenants or everybody else from its start; create another
                Router
              rule: has(self.tenants) == has(oldSelf.tenants)
            - fieldPath: .limits
              message: >-
                limits are those of the tenants of this Router; name them in tenants, or leave
                limits out
              rule: "!has(self.limits) || has(self.tenants)"
            - fieldPath: .graceSeconds
              message: >-
                graceSeconds is for tenants that leave this Router; for those that no Router
                named, set it in the RouterGroup default with undb apply
              rule: "!has(self.graceSeconds) || has(self.tenants)"
          status:
            description: What is.
            properties:
              conditions:
                description: Ready, Reconciling, Stalled; with tenants also TenantsServed.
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
              endpoint:
                description: "Where Redis clients connect: HOST:PORT inside the cluster."
                type: string
              graphEndpoint:
                description: "Where Bolt clients connect: HOST:PORT inside the cluster."
                type: string
              graphReadyReplicas:
                description: Of them, graph proxies; unset without `spec.graph`.
                format: int64
                minimum: 0.0
                type: integer
              image:
                description: The image in use.
                type: string
              observedGeneration:
                description: The generation of the spec that this status is about.
                format: int64
                type: integer
              proxyReadyReplicas:
                description: Of them, proxies.
                format: int64
                minimum: 0.0
                type: integer
              readyReplicas:
                description: Routing and proxy processes that are ready.
                format: int64
                minimum: 0.0
                type: integer
              routingReadyReplicas:
                description: Of them, routing.
                format: int64
                minimum: 0.0
                type: integer
              selector:
                description: Labels of the proxies' Pods, as one selector.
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
        - message: >-
            default is the group of all tenants that no Router names; give a Router with
            tenants another name
          rule: self.metadata.name != 'default' || !has(self.spec.tenants)
    selectableFields:
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      status: {}
