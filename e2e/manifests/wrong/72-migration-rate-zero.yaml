# refused: 0 would move nothing; leave it out for no limit, or write paused: true
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: move}
spec: {table: t, to: fast, bytesPerSecond: 0}
