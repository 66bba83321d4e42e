# refused: each entry must be a Table name: a-z, 0-9 and -, with a letter or digit at both ends
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: undb}
spec: {graph: {tables: [Packages]}}
