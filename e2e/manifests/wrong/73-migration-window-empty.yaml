# refused: use two different times of day in UTC, for example 22:00-06:00
apiVersion: undb.io/v1alpha1
kind: TableMigration
metadata: {name: move}
spec: {table: t, to: fast, window: "06:00-06:00"}
