# refused: a volume cannot shrink; keep at least the size in status.metadataVolumeSize
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: member-volume}
spec: {paused: true, metadata: {storage: {size: 2Gi}}}
---
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: member-volume}
spec: {paused: true, metadata: {storage: {size: 1Gi}}}
