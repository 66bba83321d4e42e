# refused: spec.engine.type: Unsupported value: "rocksdb": supported values: "separated", "lsm", "sled", "device"
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {engine: {type: rocksdb}}
