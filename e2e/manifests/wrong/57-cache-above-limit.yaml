# refused: a cache in memory is a part of the container's limit; give it half of that at most
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: cache-above-limit}
spec: {storage: {cache: {size: 768Mi, inMemory: true}}, resources: {limits: {memory: 1Gi}}}
