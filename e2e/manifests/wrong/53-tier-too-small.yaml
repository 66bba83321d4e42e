# refused: this volume is too small for a store; use 256Mi or more
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: tier-too-small}
spec: {storage: {log: {size: 64Mi}}}
