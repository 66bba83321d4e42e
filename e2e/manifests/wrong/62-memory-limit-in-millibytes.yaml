# refused: no container can start with this memory limit; use a unit such as Mi or Gi (the suffix m means thousandths of a byte)
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: wrong}
spec: {resources: {limits: {memory: 512m}}}
