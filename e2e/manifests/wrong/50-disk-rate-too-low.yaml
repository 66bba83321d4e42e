# refused: this rate is too slow to write a large value in time; use 8Mi or more
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {engine: {diskBytesPerSecond: 1Mi}}
