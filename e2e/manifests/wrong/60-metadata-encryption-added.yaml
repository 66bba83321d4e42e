# refused: metadata encryption cannot be enabled or disabled after creation; create another ControlPlane and restore a backup there
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: metadata-encryption-added}
spec: {paused: true, metadata: {replicas: 3}}
---
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: metadata-encryption-added}
spec: {paused: true, metadata: {replicas: 3, encryption: {secretName: undb-keys}}}
