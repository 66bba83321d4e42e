# refused: a large value would not be written in time; write 8Mi or more
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {engine: {diskBytesPerSecond: 1Mi}}
