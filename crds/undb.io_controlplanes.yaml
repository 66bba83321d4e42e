# Made by `undb-operator crds`; change base/spec instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: controlplanes.undb.io
spec:
  group: undb.io
  names:
    categories:
    - undb
    kind: ControlPlane
    plural: controlplanes
    shortNames:
    - ucp
    singular: controlplane
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.metadata.replicas
      name: Members
      type: integer
    - jsonPath: .status.readyMembers
      name: Members-Ready
      type: integer
    - jsonPath: .status.version
      name: Version
      type: string
    - jsonPath: .status.conditions[?(@.type=="Degraded")].status
      name: Degraded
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
    - jsonPath: .status.mode
      name: Mode
      priority: 1
      type: string
    - jsonPath: .status.upgrade.phase
      name: Upgrade
      priority: 1
      type: string
    - jsonPath: .status.endpoint
      name: Endpoint
      priority: 1
      type: string
    - jsonPath: .status.clientSecret
      name: Client-Secret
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
        description: The metadata service, cluster control and access service of one UNDB cluster.
        properties:
          spec:
            description: Desired state of the ControlPlane.
            properties:
              access:
                default:
                  replicas: 2
                description: The access service, which clients and the operator call.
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
                    description: Server settings, as `undb run ROLE --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              control:
                default:
                  replicas: 2
                description: |-
                  Cluster control, which places and repairs shards. One process leads; three or more divide the tables among
                  them.
                properties:
                  replicas:
                    default: 2
                    description: Number of Pods.
                    format: int64
                    maximum: 9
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
                    description: Server settings, as `undb run ROLE --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              databaseImage:
                description: |-
                  Container image of the whole database. A new value upgrades the ControlPlane, its StoreClusters and its Routers
                  in order, and holds the cluster level. The previous value rolls them back.
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              finalizedImage:
                description: |-
                  Set this to the value of `databaseImage` to finalize the upgrade. The cluster level then rises, and a rollback
                  is refused.
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              image:
                description: |-
                  Container image of the ControlPlane's own Pods. Default: `databaseImage`, or the operator's default image when
                  the first Pod started.
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              link:
                description: "The link processes, which replicate the tables of TableLinks from and to other sites. Default: none."
                properties:
                  endpoint:
                    description: "HOST:PORT at which other sites reach the Service, for `undb link add` and the certificate. Default: its name inside Kubernetes."
                    pattern: ^[-A-Za-z0-9._:\[\]]{1,253}:[0-9]{1,5}$
                    type: string
                  replicas:
                    description: "Number of Pods. Default: 2."
                    format: int64
                    maximum: 64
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
                        type: object
                      requests:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests, for example `{cpu: \"1\", memory: 2Gi}`."
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        no container can start with this memory limit; use a unit such as Mi or Gi (the
                        suffix m means thousandths of a byte)
                      rule: "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0"
                  secretNames:
                    description: >-
                      The Secrets that TableLinks may name. Each has `token`, and `ca.crt` of its
                      site.
                    items:
                      pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$
                      type: string
                    maxItems: 64
                    type: array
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
                    description: Annotations of that Service.
                    type: object
                  serviceType:
                    description: The type of the Service `NAME-link`, through which other sites connect.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                  settings:
                    description: Server settings, as `undb run link --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              metadata:
                default:
                  replicas: 3
                  storage:
                    size: 1Gi
                description: The members of the metadata service.
                properties:
                  coldBackup:
                    description: |-
                      Keeps an SQL copy of the declared objects in PostgreSQL, for recovery after all volumes are lost. Default:
                      none.
                    properties:
                      key:
                        default: url
                        description: The Secret's entry that holds the URL.
                        maxLength: 253
                        minLength: 1
                        type: string
                      secretName:
                        description: |-
                          A Secret in this namespace with a URL, `postgres://USER@HOST:PORT/DATABASE`. The password is in the URL or in
                          the entry `password`. Changing the URL restarts the members one at a time; changing the password does not.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - secretName
                    type: object
                  encryption:
                    description: "Encrypts the members' volumes. Cannot be added or removed later. Default: no encryption."
                    properties:
                      secretName:
                        description: |-
                          A Secret in this namespace whose entry `keys` is a key file from `undb key new`. Changes to its contents need
                          no restart.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - secretName
                    type: object
                  replicas:
                    default: 3
                    description: "Number of members: 1, 3 or 5. It can change while the database serves."
                    format: int64
                    maximum: 5
                    minimum: 1
                    type: integer
                    x-kubernetes-validations:
                    - message: >-
                        the number of metadata members must be 1, 3 or 5 (an even number tolerates no
                        more failures than the odd number below it)
                      rule: self in [1, 3, 5]
                  resources:
                    description: CPU and memory of each member.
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
                    description: Server settings, as `undb run meta --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  storage:
                    default:
                      size: 1Gi
                    description: The volume of each member.
                    properties:
                      class:
                        description: "StorageClass. Default: the cluster's default."
                        maxLength: 253
                        minLength: 1
                        type: string
                      size:
                        default: 1Gi
                        description: >-
                          Volume size. It can grow while the members run, if the StorageClass allows
                          expansion.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        x-kubernetes-int-or-string: true
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .size
                      message: this is not a size; write it without a B, as in 10Gi or 10G
                      rule: isQuantity(string(self.size))
                    - fieldPath: .size
                      message: the volume is too small for metadata; use 64Mi or more
                      rule: "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('64Mi')) >= 0"
                    - fieldPath: .class
                      message: the StorageClass cannot be changed, because members keep their volumes
                      rule: >-
                        has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class ==
                        oldSelf.class)
                type: object
                x-kubernetes-validations:
                - fieldPath: .encryption
                  message: >-
                    metadata encryption cannot be enabled or disabled after creation; create
                    another ControlPlane and restore a backup there
                  rule: has(self.encryption) == has(oldSelf.encryption)
              networkPolicy:
                description: |-
                  Restricts who may connect. Each field lists NetworkPolicy peers. The database's own Pods, its backup Jobs and
                  the operator are always allowed.
                properties:
                  access:
                    description: "Who may connect to the access service, as SDK clients and the `undb` tool do. Default: everybody."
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
                  console:
                    description: "Who may connect to the web console. Default: everybody."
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
                  metrics:
                    description: "Who may connect to port 9090 of every Pod, which serves metrics and health. Default: everybody."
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
                  proxies:
                    description: "Who may connect to the Redis, HTTP, gRPC and graph proxies. Default: everybody."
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
                    description: "Who may connect to the routing processes, as SDK clients do. Default: everybody."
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
                  stores:
                    description: "Who may connect to the stores, as SDK clients do. Default: everybody."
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
              persistentVolumeClaimRetentionPolicy:
                description: Retention of the metadata volumes.
                properties:
                  whenDeleted:
                    default: Retain
                    description: Whether volumes are kept when the ControlPlane is deleted.
                    enum:
                    - Retain
                    - Delete
                    type: string
                type: object
              planner:
                description: |-
                  The planner, which records usage history, proposes Plans and serves the web console from the Service `NAME-planner`. `{}`
                  deploys it. Default: not deployed.
                properties:
                  autoApprove:
                    description: |-
                      The kinds of step that need no approval. A plan is approved automatically if all its steps are of these kinds.
                      Default: none.
                    items:
                      description: The kinds of step that an approval policy can name.
                      enum:
                      - ScaleOut
                      - Move
                      - ScaleIn
                      type: string
                    maxItems: 3
                    type: array
                  planSeconds:
                    description: "The interval between proposals. Default: 3600."
                    format: int64
                    maximum: 86400
                    minimum: 1
                    type: integer
                  resources:
                    description: CPU and memory of the Pod.
                    properties:
                      limits:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: Resource limits.
                        type: object
                      requests:
                        additionalProperties:
                          description: An amount, for example 500m or 4Gi.
                          maxLength: 32
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi)?$
                          x-kubernetes-int-or-string: true
                        description: "Resource requests, for example `{cpu: \"1\", memory: 2Gi}`."
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        no container can start with this memory limit; use a unit such as Mi or Gi (the
                        suffix m means thousandths of a byte)
                      rule: "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0"
                  settings:
                    description: Server settings, as `undb run planner --print-config` lists them.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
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
              tls:
                default:
                  enabled: true
                description: TLS between all processes and for clients.
                properties:
                  certificate:
                    description: >-
                      Settings of the cert-manager Certificate, for issuers that require them. Needs
                      `issuerRef`.
                    properties:
                      commonName:
                        description: "The common name, which Vault requires by default. Default: none."
                        maxLength: 64
                        minLength: 1
                        type: string
                      duration:
                        description: "The lifetime in hours, such as `720h`. Default: that of cert-manager, 90 days."
                        maxLength: 7
                        pattern: ^[1-9][0-9]*h$
                        type: string
                      keyType:
                        description: "The type of the private key. The Python SDK cannot connect with Ed25519. Default: that of cert-manager, RSA2048."
                        enum:
                        - RSA2048
                        - RSA3072
                        - RSA4096
                        - ECDSA256
                        - ECDSA384
                        - Ed25519
                        - null
                        type: string
                    type: object
                  enabled:
                    default: true
                    description: >-
                      Enables TLS. By default the operator issues and renews the certificates.
                      Immutable.
                    type: boolean
                    x-kubernetes-validations:
                    - message: >-
                        TLS cannot be enabled or disabled after creation, because old and new processes
                        could not communicate; create another ControlPlane
                      rule: self == oldSelf
                  extraDnsNames:
                    description: Additional DNS names for the certificate, such as that of a load balancer.
                    items:
                      maxLength: 253
                      pattern: ^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                      type: string
                    maxItems: 64
                    type: array
                  extraIpAddresses:
                    description: Additional IP addresses for the certificate.
                    items:
                      maxLength: 45
                      minLength: 2
                      type: string
                    maxItems: 64
                    type: array
                  issuerRef:
                    description: >-
                      A cert-manager issuer that signs the certificate. The operator creates the
                      Certificate.
                    properties:
                      group:
                        description: "The API group of an external issuer. Default: cert-manager.io."
                        type: string
                      kind:
                        description: "Issuer, ClusterIssuer, or the kind of an external issuer. Default: Issuer."
                        type: string
                      name:
                        description: The issuer's name.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  secretName:
                    description: A Secret with your own certificate, in `tls.crt`, `tls.key` and `ca.crt`.
                    maxLength: 253
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: >-
                    secretName provides a finished certificate; remove issuerRef, extraDnsNames and
                    extraIpAddresses, and put the names into that certificate
                  rule: "!has(self.secretName) || !(has(self.issuerRef) || has(self.extraDnsNames) || has(self.extraIpAddresses))"
                - message: certificates are used only if enabled is true; remove the other fields of tls
                  rule: >-
                    self.enabled || !(has(self.secretName) || has(self.issuerRef) ||
                    has(self.extraDnsNames) || has(self.extraIpAddresses))
                - message: >-
                    certificate configures the request to cert-manager; set issuerRef, or remove
                    certificate
                  rule: "!has(self.certificate) || has(self.issuerRef)"
              tokenReview:
                description: "Lets Pods log in with ServiceAccount tokens for the audience `NAME-access.NAMESPACE.svc`. Default: disabled."
                properties:
                  serviceAccountName:
                    description: >-
                      The ServiceAccount of the access Pods. It must be allowed to create
                      TokenReviews.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - serviceAccountName
                type: object
              tokens:
                description: The token for clients and the token for administrators.
                properties:
                  secretName:
                    description: |-
                      A Secret with your own tokens, in `token` and `admin-token`. A change of them starts a rotation. Default: the
                      operator generates the tokens.
                    maxLength: 253
                    minLength: 1
                    type: string
                type: object
              tuning:
                description: Settings of cluster control.
                properties:
                  balanceReplicas:
                    description: "Whether replicas are rebalanced automatically across stores, zones and roll groups. Default: true."
                    type: boolean
                  disconnectedSeconds:
                    description: "How long a store may be unresponsive before it gets no new replicas. Default: 20."
                    format: int64
                    maximum: 3600
                    minimum: 2
                    type: integer
                  downSeconds:
                    description: "How long a store may be unresponsive before its replicas are rebuilt elsewhere. Default: 1800."
                    format: int64
                    maximum: 604800
                    minimum: 10
                    type: integer
                  sharesWork:
                    description: |-
                      Whether control processes divide the tables among them, instead of standing by for one leader. Default: true
                      with three or more.
                    type: boolean
                type: object
                x-kubernetes-validations:
                - fieldPath: .downSeconds
                  message: downSeconds (default 1800) must be greater than disconnectedSeconds (default 20)
                  rule: "(has(self.disconnectedSeconds) ? self.disconnectedSeconds : 20) < (has(self.downSeconds) ? self.downSeconds : 1800)"
            type: object
            x-kubernetes-validations:
            - fieldPath: .finalizedImage
              message: >-
                finalizedImage finalizes an upgrade by databaseImage; set databaseImage, or
                remove finalizedImage
              rule: "!has(self.finalizedImage) || has(self.databaseImage)"
          status:
            description: Observed state of the ControlPlane.
            properties:
              accessReadyReplicas:
                description: Ready access processes.
                format: int64
                minimum: 0
                type: integer
              clientSecret:
                description: The Secret with `endpoint`, `token` and `ca.crt` for clients.
                type: string
              clusterId:
                description: Identity of this cluster. Stores of other clusters are rejected.
                type: string
              coldBackupLagSeconds:
                description: >-
                  Lag of the SQL copy, in steps of ten seconds. Unset if there is no copy or the
                  lag is unknown.
                format: int64
                minimum: 0
                type: integer
              conditions:
                description: >-
                  Ready, Reconciling, Stalled, Degraded; ColdBackupCurrent with an SQL copy;
                  MetadataLost after a loss.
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
              controlReadyReplicas:
                description: Ready control processes.
                format: int64
                minimum: 0
                type: integer
              endpoint:
                description: HOST:PORT for clients inside Kubernetes.
                type: string
              image:
                description: The image in use.
                type: string
              members:
                description: All metadata members.
                items:
                  description: A metadata member.
                  properties:
                    image:
                      description: The image that it runs.
                      type: string
                    leader:
                      description: Whether it is the leader.
                      type: boolean
                    memberId:
                      description: Its id in the Raft group.
                      format: int64
                      minimum: 0
                      type: integer
                    name:
                      description: The member's Pod.
                      type: string
                    ready:
                      description: Whether it is caught up.
                      type: boolean
                  type: object
                maxItems: 9
                type: array
              metadataReplicas:
                description: >-
                  The number of metadata members that the Pods are configured for. It follows
                  `spec.metadata.replicas`.
                format: int64
                minimum: 0
                type: integer
              metadataShrinkingTo:
                description: The number of metadata members after the removal that is in progress.
                format: int64
                minimum: 0
                type: integer
              metadataVolumeSize:
                description: The size that the smallest claim of a metadata member requests.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                x-kubernetes-int-or-string: true
              mode:
                description: "Mode of cluster control: lively (normal), steady (no rebalancing) or frozen (repair only). Unset if unknown."
                type: string
              observedGeneration:
                description: The spec generation that this status describes.
                format: int64
                type: integer
              readyMembers:
                description: Metadata members that are caught up.
                format: int64
                minimum: 0
                type: integer
              recovery:
                description: The recovery report for the last loss of all metadata volumes.
                properties:
                  doubts:
                    description: Risks of recovering now. Approving the report accepts them.
                    items:
                      type: string
                    type: array
                  holes:
                    description: Number of key ranges that no store has.
                    format: int64
                    minimum: 0
                    type: integer
                  id:
                    description: |-
                      Set the annotation `undb.io/recover` to this value to approve this report. Unset if there is nothing to
                      approve.
                    type: string
                  report:
                    description: Human-readable findings of the dry run.
                    items:
                      type: string
                    type: array
                  reportedAt:
                    description: >-
                      When metadata was last seen lost and the report was made. An older Table is
                      never recreated empty.
                    format: date-time
                    type: string
                type: object
              upgrade:
                description: The progress of `spec.databaseImage`.
                properties:
                  dueKinds:
                    description: The kinds of resource whose turn has come to run the image.
                    items:
                      type: string
                    type: array
                  image:
                    description: The image that the database runs, or is changing to.
                    type: string
                  images:
                    description: |-
                      The last finalized image, followed by those that were tried since. The cluster level is held while there are
                      several.
                    items:
                      type: string
                    type: array
                  message:
                    description: What the operator is waiting for, or what to do next.
                    type: string
                  phase:
                    description: Upgrading, RollingBack, AwaitingFinalization, Finalizing or Complete.
                    type: string
                  retiredImages:
                    description: The most recent images to which the database can no longer roll back.
                    items:
                      maxLength: 512
                      type: string
                    maxItems: 32
                    type: array
                type: object
              version:
                description: The image tag, once its own roles all run it.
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
        - fieldPath: .spec.metadata.storage.size
          message: a volume cannot shrink; keep at least the size in status.metadataVolumeSize
          rule: "!has(self.spec.metadata) || !has(oldSelf.spec.metadata) || !isQuantity(string(self.spec.metadata.storage.size)) || quantity(string(self.spec.metadata.storage.size)).compareTo(quantity(string(oldSelf.spec.metadata.storage.size))) >= 0 || (has(oldSelf.status) && has(oldSelf.status.metadataVolumeSize) && quantity(string(self.spec.metadata.storage.size)).compareTo(quantity(string(oldSelf.status.metadataVolumeSize))) >= 0)"
        - fieldPath: .spec.databaseImage
          message: >-
            the upgrade from this image was finalized, so it may be unable to read the
            data; restore a backup into a new database instead
          rule: "!has(self.spec.databaseImage) || (has(oldSelf.spec.databaseImage) && self.spec.databaseImage == oldSelf.spec.databaseImage) || !has(oldSelf.status) || !has(oldSelf.status.upgrade) || !has(oldSelf.status.upgrade.retiredImages) || !(self.spec.databaseImage in oldSelf.status.upgrade.retiredImages)"
        - fieldPath: .spec.databaseImage
          message: >-
            an upgrade is in progress; finalize it with finalizedImage, or roll back by
            setting databaseImage to the previous image
          rule: >-
            has(self.spec.databaseImage) || !has(oldSelf.spec.databaseImage) ||
            !has(oldSelf.status) || !has(oldSelf.status.upgrade) || !has(oldSelf.status.upgrade.images)
            || oldSelf.status.upgrade.images.size() < 2
    served: true
    storage: true
    subresources:
      status: {}
