# refused: spec.replication.minAvailable: Invalid value: use a value from 1 to factor, or omit the field for a majority
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {replication: {factor: 3, minAvailable: 4}}
