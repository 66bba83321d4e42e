# refused: downSeconds (default 1800) must be greater than disconnectedSeconds (default 20)
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: undb}
spec: {tuning: {downSeconds: 15}}
