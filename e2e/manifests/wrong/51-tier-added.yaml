# refused: the log, values and device volumes cannot be added, removed or given another StorageClass; create another StoreCluster
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: tier-added}
spec: {storage: {size: 1Gi}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: tier-added}
spec: {storage: {size: 1Gi, log: {size: 1Gi}}}
