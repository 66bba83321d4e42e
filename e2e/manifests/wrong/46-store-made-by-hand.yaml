# refused: the operator creates Stores and names them <storeCluster>-<ordinal>; to add a store, raise replicas of the StoreCluster
apiVersion: undb.io/v1alpha1
kind: Store
metadata: {name: mine}
spec: {storeCluster: small-values, ordinal: 7}
