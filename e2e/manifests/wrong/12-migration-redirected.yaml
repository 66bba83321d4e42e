# refused: table, to and replicationFactor cannot be changed; apply a new TableMigration with a different name
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: redirected}
spec: {table: t, to: here}
---
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: redirected}
spec: {table: t, to: there}
