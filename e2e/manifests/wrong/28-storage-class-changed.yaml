# refused: the StorageClass cannot be changed, because stores keep their volumes; create another StoreCluster
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: class}
spec: {storage: {class: standard}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: class}
spec: {storage: {class: fast}}
