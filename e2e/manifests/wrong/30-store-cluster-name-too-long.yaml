# refused: metadata.name must be 1 to 40 characters from a-z, 0-9 and -, begin with a letter and end with a letter or digit; Pod and Service names are derived from it
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
spec: {}
