# refused: engine type device and storage.device require each other; set both or neither
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: device-without-volume}
spec: {engine: {type: device}}
