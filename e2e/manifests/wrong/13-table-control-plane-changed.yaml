# refused: a Table cannot move to another ControlPlane; create another Table and import into it
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: gone-over}
spec: {controlPlaneRef: {name: one}}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: gone-over}
spec: {controlPlaneRef: {name: two}}
