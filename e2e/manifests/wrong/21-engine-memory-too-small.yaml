# refused: this is too little memory for a store to run; use 16Mi or more
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {engine: {memory: 1Mi}}
