# refused: site and primary.site must be names in sites
apiVersion: undb.io/v1alpha1
kind: TableLink
metadata: {name: orders}
spec:
  table: orders
  site: east
  primary: {site: north, epoch: 1}
  sites: [{name: east, id: 1, endpoint: "east:7385"}, {name: west, id: 2, endpoint: "west:7385"}]
