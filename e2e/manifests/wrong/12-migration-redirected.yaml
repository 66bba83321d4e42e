# refused: table, to and replicationFactor cannot be changed; apply another TableMigration, under another name
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: redirected}
spec: {table: t, to: here}
---
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: redirected}
spec: {table: t, to: there}
