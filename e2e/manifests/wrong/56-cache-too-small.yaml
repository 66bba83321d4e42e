# refused: the cache is too small; use 16Mi or more
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: cache-too-small}
spec: {storage: {cache: {size: 1Mi}}}
