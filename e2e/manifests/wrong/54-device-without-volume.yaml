# refused: engine type device needs storage.device, and no other engine takes it; write both or neither
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: device-without-volume}
spec: {engine: {type: device}}
