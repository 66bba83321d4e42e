# refused: engine.memory must be less than the container's memory limit, or the store is OOM-killed; leave about half of the limit for connections and the log
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {engine: {memory: 4Gi}, resources: {limits: {memory: 2Gi}}}
