# refused: TLS cannot be enabled or disabled after creation, because old and new processes could not communicate; create another ControlPlane
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: tls}
spec: {paused: true}
---
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: tls}
spec: {paused: true, tls: {enabled: false}}
