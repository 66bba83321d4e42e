# refused: the number of metadata members must be 1, 3 or 5 (an even number tolerates no more failures than the odd number below it)
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: undb}
spec: {metadata: {replicas: 4}}
