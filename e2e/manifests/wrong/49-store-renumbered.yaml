# refused: the ordinal of a Store is fixed; only offline may be changed
apiVersion: undb.io/v1alpha1
kind: Store
metadata: {name: nobody-2}
spec: {storeCluster: nobody, ordinal: 2}
---
apiVersion: undb.io/v1alpha1
kind: Store
metadata: {name: nobody-2}
spec: {storeCluster: nobody, ordinal: 3}
