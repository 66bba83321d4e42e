# refused: use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number below it)
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {backup: nightly}, replicationFactor: 2}
