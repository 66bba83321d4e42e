# refused: a device also holds the log and values; remove storage.log and storage.values
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: device-with-log}
spec: {engine: {type: device}, storage: {device: {size: 1Gi}, log: {size: 1Gi}}}
