# refused: this is too little for a cache; write 16Mi or more
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: cache-too-small}
spec: {storage: {cache: {size: 1Mi}}}
