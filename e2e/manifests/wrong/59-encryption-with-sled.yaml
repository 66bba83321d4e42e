# refused: engine type sled writes its files by itself, and they would not be encrypted; take another engine
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: encryption-with-sled}
spec: {engine: {type: sled}, encryption: {secretName: undb-keys}}
