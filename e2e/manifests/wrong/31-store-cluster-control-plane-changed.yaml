# refused: stores cannot move to another ControlPlane, because their data belongs to this one; create another StoreCluster
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: gone-over}
spec: {controlPlaneRef: {name: one}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: gone-over}
spec: {controlPlaneRef: {name: two}}
