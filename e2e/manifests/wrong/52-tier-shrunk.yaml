# refused: the log, values and device volumes cannot be added, removed, shrunk or given another StorageClass; create another StoreCluster
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: tier-shrunk}
spec: {storage: {values: {size: 3Gi}}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: tier-shrunk}
spec: {storage: {values: {size: 2Gi}}}
