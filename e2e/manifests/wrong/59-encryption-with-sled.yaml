# refused: engine type sled does not support encryption; use another engine
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: encryption-with-sled}
spec: {engine: {type: sled}, encryption: {secretName: undb-keys}}
