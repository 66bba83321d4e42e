# refused: each site needs a name and an id of its own
apiVersion: undb.io/v1alpha1
kind: TableLink
metadata: {name: orders}
spec:
  table: orders
  site: east
  primary: {site: east, epoch: 1}
  sites: [{name: east, id: 1, endpoint: "east:7385"}, {name: west, id: 1, endpoint: "west:7385"}]
