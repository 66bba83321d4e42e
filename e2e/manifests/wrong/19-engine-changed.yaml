# refused: the engine cannot be changed; create another StoreCluster and move the tables there
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: engine}
spec: {engine: {type: separated}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: engine}
spec: {engine: {type: lsm}}
