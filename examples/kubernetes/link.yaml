# Replicates the table `orders` between two installations; see docs/operate/replicate-between-sites.md.
# Apply it at both sites, with `site` set to the name of each.
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: orders}
spec:
  changes: {retentionSeconds: 86400}       # how long a site can be away and still catch up
---
apiVersion: undb.io/v1alpha1
kind: TableLink
metadata: {name: orders}
spec:
  table: orders
  site: east
  mode: Standby                            # or Active
  primary: {site: east, epoch: 1}          # for a switchover, name another site and raise the epoch
  sites:
    - {name: east, id: 1, endpoint: "link.east.example.com:7385", secretName: east}
    - {name: west, id: 2, endpoint: "link.west.example.com:7385", secretName: west}
