# refused: a Store cannot move to another StoreCluster; only offline may be changed
apiVersion: undb.io/v1alpha1
kind: Store
metadata: {name: nobody-a-1}
spec: {storeCluster: nobody-a, ordinal: 1}
---
apiVersion: undb.io/v1alpha1
kind: Store
metadata: {name: nobody-a-1}
spec: {storeCluster: nobody, ordinal: 1}
