# refused: 0 would move nothing; omit the field for no limit, or set paused: true
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: move}
spec: {table: t, to: fast, bytesPerSecond: 0}
