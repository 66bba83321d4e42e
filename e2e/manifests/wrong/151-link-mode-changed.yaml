# refused: table, site and mode cannot be changed; delete the TableLink and apply a new one
apiVersion: undb.io/v1alpha1
kind: TableLink
metadata: {name: changed}
spec:
  table: orders
  site: east
  mode: Standby
  primary: {site: east, epoch: 1}
  sites: [{name: east, id: 1, endpoint: "east:7385"}, {name: west, id: 2, endpoint: "west:7385"}]
---
apiVersion: undb.io/v1alpha1
kind: TableLink
metadata: {name: changed}
spec:
  table: orders
  site: east
  mode: Active
  primary: {site: east, epoch: 1}
  sites: [{name: east, id: 1, endpoint: "east:7385"}, {name: west, id: 2, endpoint: "west:7385"}]
