# refused: metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or digit at both ends
apiVersion: undb.io/v1alpha1
kind: TableLink
metadata: {name: orders.west}
spec:
  table: orders
  site: east
  primary: {site: east, epoch: 1}
  sites: [{name: east, id: 1, endpoint: "east:7385"}, {name: west, id: 2, endpoint: "west:7385"}]
