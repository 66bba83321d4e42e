# refused: a device holds log and values too; leave storage.log and storage.values out
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: device-with-log}
spec: {engine: {type: device}, storage: {device: {size: 1Gi}, log: {size: 1Gi}}}
