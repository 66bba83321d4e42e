# Moves the Table `events` of every-field.yaml without downtime. Only `table` and `to` are required.
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: events-to-default}
spec:
  table: events
  to: default                              # a StoreCluster
  replicationFactor: 3                     # default: the current replication factor
  bytesPerSecond: 50Mi                     # default: as fast as the stores' budgets allow
  window: "22:00-06:00"                    # UTC; default: all day
  concurrency: 4
  paused: false
  cancel: false
