# refused: write 1, 3, 5 or 7 (an even number survives no more failures than the odd one below)
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {backup: nightly}, replicationFactor: 2}
