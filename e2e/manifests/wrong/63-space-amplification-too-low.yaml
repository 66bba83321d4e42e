# refused: use a factor from 1.3 to 3
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {engine: {spaceAmplificationMax: 1}}
