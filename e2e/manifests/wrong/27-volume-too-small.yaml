# refused: the volume is too small for a log of several segments; use 256Mi or more
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {storage: {size: 10Mi}}
