# refused: use a number of stores (1 or more) or a percentage (1% to 100%)
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {updateStrategy: {maxUnavailable: 0}}
