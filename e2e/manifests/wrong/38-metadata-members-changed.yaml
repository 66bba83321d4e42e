# refused: changing the number of metadata members is not supported yet; keep the original number
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: members}
spec: {paused: true, metadata: {replicas: 1}}
---
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: members}
spec: {paused: true, metadata: {replicas: 3}}
