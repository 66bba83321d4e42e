# refused: a cancellation cannot be undone; apply a new TableMigration with a different name
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: undone}
spec: {table: t, to: fast, cancel: true}
---
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: undone}
spec: {table: t, to: fast, cancel: false}
