# refused: a cancel cannot be undone; apply another TableMigration, under another name
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: undone}
spec: {table: t, to: fast, cancel: true}
---
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: undone}
spec: {table: t, to: fast, cancel: false}
