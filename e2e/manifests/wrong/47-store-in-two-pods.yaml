# refused: a Store always has one Pod; change replicas of its StoreCluster instead
apiVersion: undb.io/v1alpha1
kind: Store
metadata: {name: nobody-0}
spec: {storeCluster: nobody, ordinal: 0, replicas: 2}
