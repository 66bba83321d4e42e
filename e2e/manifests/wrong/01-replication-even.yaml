# refused: spec.replication.factor: Invalid value: 2: use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number below it)
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {replication: {factor: 2}}
