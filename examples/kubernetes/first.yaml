# A complete UNDB cluster in one namespace: three metadata members, three stores, two proxies and one table.
#
#   kubectl apply -f examples/kubernetes/first.yaml
#   kubectl wait --for=condition=Ready --timeout=5m controlplane/undb storecluster/default router/undb table/default
#   kubectl get undb
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: undb}
spec:
  metadata: {replicas: 3, storage: {size: 1Gi}}
---
# Commands and Redis clients use the table `default` unless they select another. Tables use the StoreCluster `default`.
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: default}
spec:
  controlPlaneRef: {name: undb}
  replicas: 3
  engine: {type: separated, separation: {threshold: 1Ki}, memory: 512Mi}
  storage: {size: 20Gi}
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 2Gi}
---
# Redis clients connect to undb-proxy:6379, with TLS and the Secret undb-client.
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: undb}
spec:
  controlPlaneRef: {name: undb}
  proxy: {replicas: 2, tables: [default]}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: default}
spec:
  controlPlaneRef: {name: undb}
  replication: {factor: 3, minAvailable: 2}
