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
        description: >-
          Routing processes that serve shard routes, and proxies for Redis, HTTP, gRPC
          and graph clients.
        properties:
          spec:
            description: Desired state of the Router.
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
              graceSeconds:
                description: |-
                  A tenant removed from `tenants` is rejected this long after its move, or after this field changed. Default: it
                  is still served, because its Redis, HTTP and Bolt clients may know no other proxies.
                format: int64
                minimum: 0
                type: integer
              graph:
                description: "The graph proxies, which serve openCypher over Bolt, and HTTP. Default: none."
                properties:
                  replicas:
                    default: 2
                    description: Number of Pods.
                    format: int64
                    maximum: 1000
                    minimum: 0
                    type: integer
                  resources:
                    description: CPU and memory of each Pod.
                    properties:
                      limits:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: Resource limits.
                        maxProperties: 8
                        type: object
                      requests:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests, for example `{cpu: \"1\", memory: 2Gi}`."
                        maxProperties: 8
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a request must not be greater than its limit; raise the limit or lower the
                        request
                      rule: "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)"
                    - message: >-
                        no container can start with this memory limit; use a unit such as Mi or Gi (the
                        suffix m means thousandths of a byte)
                      rule: "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0"
                  service:
                    description: Load balancer and IP family options of the Service.
                    properties:
                      externalTrafficPolicy:
                        description: "`Local` keeps the client's address, and sends traffic only to nodes with a Pod. Default: Cluster."
                        enum:
                        - Cluster
                        - Local
                        - null
                        type: string
                      ipFamilies:
                        description: "The IP families, the primary one first. Default: those of the cluster."
                        items:
                          description: An IP family.
                          enum:
                          - IPv4
                          - IPv6
                          type: string
                        maxItems: 2
                        type: array
                      ipFamilyPolicy:
                        description: "Whether the Service has addresses of both IP families. Default: SingleStack."
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                        - null
                        type: string
                      loadBalancerClass:
                        description: >-
                          The implementation of the load balancer. Kubernetes does not allow a later
                          change.
                        maxLength: 317
                        minLength: 1
                        type: string
                      loadBalancerSourceRanges:
                        description: "The address ranges, such as 10.0.0.0/8, that may use the load balancer. Default: all."
                        items:
                          maxLength: 49
                          type: string
                        maxItems: 256
                        type: array
                      trafficDistribution:
                        description: "A preference for nearby Pods, such as PreferClose. Default: none."
                        maxLength: 63
                        minLength: 1
                        type: string
                    type: object
                  serviceAnnotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the Service, for example for a load balancer.
                    maxProperties: 64
                    type: object
                  serviceType:
                    description: "Type of the proxies' Service. Default: ClusterIP."
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                  settings:
                    description: Server settings, as `undb run ROLE --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  shutdownDelaySeconds:
                    description: |-
                      How long a terminating proxy keeps accepting connections, so that a load balancer can stop sending them. The
                      Pod's grace period becomes at least 37 seconds longer than this. Default: 3.
                    format: int64
                    maximum: 3600
                    minimum: 1
                    type: integer
                  tables:
                    description: |-
                      The Tables to serve. The first is used for `SELECT 0` and for Bolt clients that name no database. Default:
                      `default`, or `graph` for graph proxies. In `proxy`, the entry `*` serves all other tables by name.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: atomic
                    x-kubernetes-validations:
                    - message: "each entry must be a Table name: a-z, 0-9 and -, with a letter or digit at both ends"
                      rule: self.all(t, t.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'))
                  tls:
                    description: TLS for client connections.
                    properties:
                      enabled:
                        description: |-
                          Whether clients must use TLS. Default: running proxies keep their mode, and new ones require TLS if the
                          ControlPlane has it.
                        type: boolean
                    type: object
                type: object
              image:
                description: "Container image. Default: the ControlPlane's `databaseImage`, or its image when the first Pod started."
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              limits:
                description: Limits for each listed tenant, per process.
                properties:
                  commandsPerSecond:
                    description: "Redis commands and HTTP requests per second. Default: no limit."
                    format: int64
                    minimum: 1
                    type: integer
                  connections:
                    description: "Open connections. Default: 1000."
                    format: int64
                    minimum: 1
                    type: integer
                  memory:
                    description: "Memory for buffered commands, unread responses and subscribed names. At least 1Mi. Default: 128Mi."
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    x-kubernetes-int-or-string: true
                  requestsPerSecond:
                    description: |-
                      Route lookups, discoveries and logins per second. A lookup counts once more for every 500 shards. Default:
                      1000.
                    format: int64
                    minimum: 1
                    type: integer
                  streams:
                    description: "Route subscriptions, calls and HTTP requests in progress. Default: 2000."
                    format: int64
                    minimum: 1
                    type: integer
                type: object
              networkPolicy:
                description: Restricts who may connect, instead of the ControlPlane's `networkPolicy`.
                properties:
                  proxies:
                    description: "Who may connect to this Router's proxies. Default: as in the ControlPlane."
                    items:
                      description: "A source of connections: Pods, or a range of addresses."
                      properties:
                        ipBlock:
                          description: Addresses, instead of Pods.
                          properties:
                            cidr:
                              description: The range, for example 10.0.0.0/8.
                              type: string
                            except:
                              description: Ranges within it that are excluded.
                              items:
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: "Namespaces. Default: this namespace."
                          properties:
                            matchExpressions:
                              description: Further requirements.
                              items:
                                description: A requirement on one label.
                                properties:
                                  key:
                                    description: The label.
                                    type: string
                                  operator:
                                    description: In, NotIn, Exists or DoesNotExist.
                                    pattern: ^(In|NotIn|Exists|DoesNotExist)$
                                    type: string
                                  values:
                                    description: The values for In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Required labels.
                              type: object
                          type: object
                        podSelector:
                          description: "Pods in those namespaces. Default: all."
                          properties:
                            matchExpressions:
                              description: Further requirements.
                              items:
                                description: A requirement on one label.
                                properties:
                                  key:
                                    description: The label.
                                    type: string
                                  operator:
                                    description: In, NotIn, Exists or DoesNotExist.
                                    pattern: ^(In|NotIn|Exists|DoesNotExist)$
                                    type: string
                                  values:
                                    description: The values for In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Required labels.
                              type: object
                          type: object
                      type: object
                    type: array
                  routing:
                    description: "Who may connect to this Router's routing processes. Default: as in the ControlPlane."
                    items:
                      description: "A source of connections: Pods, or a range of addresses."
                      properties:
                        ipBlock:
                          description: Addresses, instead of Pods.
                          properties:
                            cidr:
                              description: The range, for example 10.0.0.0/8.
                              type: string
                            except:
                              description: Ranges within it that are excluded.
                              items:
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: "Namespaces. Default: this namespace."
                          properties:
                            matchExpressions:
                              description: Further requirements.
                              items:
                                description: A requirement on one label.
                                properties:
                                  key:
                                    description: The label.
                                    type: string
                                  operator:
                                    description: In, NotIn, Exists or DoesNotExist.
                                    pattern: ^(In|NotIn|Exists|DoesNotExist)$
                                    type: string
                                  values:
                                    description: The values for In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Required labels.
                              type: object
                          type: object
                        podSelector:
                          description: "Pods in those namespaces. Default: all."
                          properties:
                            matchExpressions:
                              description: Further requirements.
                              items:
                                description: A requirement on one label.
                                properties:
                                  key:
                                    description: The label.
                                    type: string
                                  operator:
                                    description: In, NotIn, Exists or DoesNotExist.
                                    pattern: ^(In|NotIn|Exists|DoesNotExist)$
                                    type: string
                                  values:
                                    description: The values for In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Required labels.
                              type: object
                          type: object
                      type: object
                    type: array
                type: object
              paused:
                description: "Stops the operator from making changes. Default: false."
                type: boolean
              podTemplate:
                description: Additions to the Pods.
                properties:
                  metadata:
                    default: {}
                    description: Labels and annotations.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Extra annotations. The operator's own take precedence.
                        maxProperties: 64
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        description: Extra labels. The operator's own take precedence.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: >-
                            labels that begin with undb.io/ are reserved for the operator; use another
                            prefix
                          rule: self.all(k, !k.startsWith('undb.io/'))
                    type: object
                  spec:
                    default: {}
                    description: |-
                      Fields of a Pod spec, such as nodeSelector, tolerations or containers. Backups and Restores allow only
                      scheduling and security fields.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              proxy:
                default:
                  replicas: 2
                description: >-
                  The Redis, HTTP and gRPC proxies. `kubectl scale` and a HorizontalPodAutoscaler
                  set their `replicas`.
                properties:
                  replicas:
                    default: 2
                    description: Number of Pods.
                    format: int64
                    maximum: 1000
                    minimum: 0
                    type: integer
                  resources:
                    description: CPU and memory of each Pod.
                    properties:
                      limits:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: Resource limits.
                        maxProperties: 8
                        type: object
                      requests:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests, for example `{cpu: \"1\", memory: 2Gi}`."
                        maxProperties: 8
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a request must not be greater than its limit; raise the limit or lower the
                        request
                      rule: "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)"
                    - message: >-
                        no container can start with this memory limit; use a unit such as Mi or Gi (the
                        suffix m means thousandths of a byte)
                      rule: "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0"
                  service:
                    description: Load balancer and IP family options of the Service.
                    properties:
                      externalTrafficPolicy:
                        description: "`Local` keeps the client's address, and sends traffic only to nodes with a Pod. Default: Cluster."
                        enum:
                        - Cluster
                        - Local
                        - null
                        type: string
                      ipFamilies:
                        description: "The IP families, the primary one first. Default: those of the cluster."
                        items:
                          description: An IP family.
                          enum:
                          - IPv4
                          - IPv6
                          type: string
                        maxItems: 2
                        type: array
                      ipFamilyPolicy:
                        description: "Whether the Service has addresses of both IP families. Default: SingleStack."
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                        - null
                        type: string
                      loadBalancerClass:
                        description: >-
                          The implementation of the load balancer. Kubernetes does not allow a later
                          change.
                        maxLength: 317
                        minLength: 1
                        type: string
                      loadBalancerSourceRanges:
                        description: "The address ranges, such as 10.0.0.0/8, that may use the load balancer. Default: all."
                        items:
                          maxLength: 49
                          type: string
                        maxItems: 256
                        type: array
                      trafficDistribution:
                        description: "A preference for nearby Pods, such as PreferClose. Default: none."
                        maxLength: 63
                        minLength: 1
                        type: string
                    type: object
                  serviceAnnotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the Service, for example for a load balancer.
                    maxProperties: 64
                    type: object
                  serviceType:
                    description: "Type of the proxies' Service. Default: ClusterIP."
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                  settings:
                    description: Server settings, as `undb run ROLE --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  shutdownDelaySeconds:
                    description: |-
                      How long a terminating proxy keeps accepting connections, so that a load balancer can stop sending them. The
                      Pod's grace period becomes at least 37 seconds longer than this. Default: 3.
                    format: int64
                    maximum: 3600
                    minimum: 1
                    type: integer
                  tables:
                    description: |-
                      The Tables to serve. The first is used for `SELECT 0` and for Bolt clients that name no database. Default:
                      `default`, or `graph` for graph proxies. In `proxy`, the entry `*` serves all other tables by name.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: atomic
                    x-kubernetes-validations:
                    - message: "each entry must be a Table name: a-z, 0-9 and -, with a letter or digit at both ends"
                      rule: self.all(t, t == '*' || t.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'))
                  tls:
                    description: TLS for client connections.
                    properties:
                      enabled:
                        description: |-
                          Whether clients must use TLS. Default: running proxies keep their mode, and new ones require TLS if the
                          ControlPlane has it.
                        type: boolean
                    type: object
                type: object
              routing:
                default:
                  replicas: 2
                description: The processes that serve routes to SDKs and proxies.
                properties:
                  replicas:
                    default: 2
                    description: Number of Pods.
                    format: int64
                    maximum: 100
                    minimum: 1
                    type: integer
                  resources:
                    description: CPU and memory of each Pod.
                    properties:
                      limits:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: Resource limits.
                        maxProperties: 8
                        type: object
                      requests:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests, for example `{cpu: \"1\", memory: 2Gi}`."
                        maxProperties: 8
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a request must not be greater than its limit; raise the limit or lower the
                        request
                      rule: "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)"
                    - message: >-
                        no container can start with this memory limit; use a unit such as Mi or Gi (the
                        suffix m means thousandths of a byte)
                      rule: "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0"
                  settings:
                    description: Server settings, as `undb run router --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              sites:
                description: |-
                  The other sites of linked tables, to which the proxies follow a switchover. Their routing services and stores
                  must be reachable. Default: none.
                items:
                  description: Another site of linked tables, as the proxies of a Router reach it.
                  properties:
                    endpoint:
                      description: HOST:PORT of that cluster's access service.
                      pattern: ^[-A-Za-z0-9._:\[\]]{1,253}:[0-9]{1,5}$
                      type: string
                    plaintext:
                      description: "That cluster does not use TLS. Default: false."
                      type: boolean
                    secretName:
                      description: A copy of that cluster's client Secret, with `token` and `ca.crt`.
                      pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$
                      type: string
                  required:
                  - endpoint
                  - secretName
                  type: object
                maxItems: 6
                type: array
              tenants:
                description: |-
                  Tenants that only this Router serves. The list may change, but the field cannot be added or removed later.
                  Default: all tenants that no Router lists.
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
              message: a Router cannot move to another ControlPlane; create another Router
              rule: "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)"
            - fieldPath: .tenants
              message: >-
                the tenants field cannot be added or removed after creation; create another
                Router
              rule: has(self.tenants) == has(oldSelf.tenants)
            - fieldPath: .limits
              message: limits requires tenants; list this Router's tenants, or remove limits
              rule: "!has(self.limits) || has(self.tenants)"
            - fieldPath: .graceSeconds
              message: >-
                graceSeconds requires tenants; for tenants that no Router lists, set it in the
                RouterGroup named default with undb apply
              rule: "!has(self.graceSeconds) || has(self.tenants)"
          status:
            description: Observed state of the Router.
            properties:
              conditions:
                description: Ready, Reconciling, Stalled; with tenants also TenantsServed.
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
              endpoint:
                description: HOST:PORT for Redis clients inside Kubernetes.
                type: string
              graphEndpoint:
                description: HOST:PORT for Bolt clients inside Kubernetes.
                type: string
              graphReadyReplicas:
                description: Ready graph proxies. Unset without `spec.graph`.
                format: int64
                minimum: 0
                type: integer
              graphTls:
                description: Whether the graph proxies' clients must use TLS.
                type: boolean
              image:
                description: The image in use.
                type: string
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
              proxyReadyReplicas:
                description: Ready proxies.
                format: int64
                minimum: 0
                type: integer
              proxyReplicas:
                description: All proxies, ready or not.
                format: int64
                minimum: 0
                type: integer
              proxyTls:
                description: Whether Redis, HTTP and gRPC clients must use TLS.
                type: boolean
              readyReplicas:
                description: Ready routing and proxy processes.
                format: int64
                minimum: 0
                type: integer
              routingReadyReplicas:
                description: Ready routing processes.
                format: int64
                minimum: 0
                type: integer
              selector:
                description: Label selector of the proxy Pods.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            metadata.name must be 1 to 40 characters from a-z, 0-9 and -, begin with a
            letter and end with a letter or digit; Pod and Service names are derived from it
          rule: >-
            self.metadata.name.size() <= 40 &&
            self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: >-
            the name default is reserved for the group of tenants that no Router lists;
            give a Router with tenants another name
          rule: self.metadata.name != 'default' || !has(self.spec.tenants)
    selectableFields:
    - jsonPath: .spec.controlPlaneRef.name
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.proxy.replicas
        statusReplicasPath: .status.proxyReplicas
      status: {}
