# refused: an in-memory cache counts toward the container's memory limit; use at most half of the limit
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: cache-above-limit}
spec: {storage: {cache: {size: 768Mi, inMemory: true}}, resources: {limits: {memory: 1Gi}}}
