# refused: volume growth is not supported yet; keep the original size
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: member-volume}
spec: {paused: true, metadata: {storage: {size: 1Gi}}}
---
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: member-volume}
spec: {paused: true, metadata: {storage: {size: 2Gi}}}
