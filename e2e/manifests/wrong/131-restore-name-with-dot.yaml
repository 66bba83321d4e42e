# refused: metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or digit at both ends
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: a.b}
spec: {from: {backup: nightly}}
