# refused: the database's namespace cannot be changed; create another Table
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: other-database}
spec: {controlPlaneRef: {name: one}}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: other-database}
spec: {controlPlaneRef: {name: one, namespace: elsewhere}}
