# refused: the threshold is too large; use at most 1Mi, or engine type lsm to keep every value in the index
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {engine: {separation: {threshold: 4Mi}}}
