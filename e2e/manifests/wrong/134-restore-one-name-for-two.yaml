# refused: newName applies to a single table; list only that table in tables
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {backup: nightly}, tables: [a, b], newName: c}
