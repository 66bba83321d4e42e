# refused: the log, values and device volumes cannot be added, removed or changed; create another StoreCluster
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: tier-grown}
spec: {storage: {values: {size: 1Gi}}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: tier-grown}
spec: {storage: {values: {size: 2Gi}}}
