# refused: another name is for one table; name only that one in tables
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {backup: nightly}, tables: [a, b], newName: c}
