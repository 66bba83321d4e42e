# refused: a volume cannot shrink; keep at least the size in status.smallestVolumeSizes, or create another StoreCluster with smaller volumes
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: shrunk}
spec: {paused: true, storage: {size: 2Gi}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: shrunk}
spec: {paused: true, storage: {size: 1Gi}}
