# refused: a Router cannot move to another ControlPlane; create another Router
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: gone-over}
spec: {paused: true, controlPlaneRef: {name: one}}
---
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: gone-over}
spec: {paused: true, controlPlaneRef: {name: two}}
