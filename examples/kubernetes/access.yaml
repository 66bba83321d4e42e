# A tenant with a table and a Router of its own, and an application that may write that table and nothing else.
# For the namespace `undb` of the chart's first database; docs/access.md explains it.
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: shop-orders}
spec: {}
---
apiVersion: undb.io/v1alpha1
kind: Tenant
metadata: {name: shop}
spec:
  tables: [shop-*]
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: shop-web}
spec:
  tenant: shop
  subjects:
    - serviceAccount: undb/shop-web        # NAMESPACE/NAME: its Pods need no token of ours
  secretName: shop-web-undb                # endpoint, ca.crt, user, token; for Redis clients, too
  rules:
    - {tables: [shop-orders], allKeys: true, role: write} # or only some keys: prefixes: [eu/]
---
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: shop}
spec:
  tenants: [shop]
  limits: {connections: 1000}              # of each tenant at each process
  routing: {replicas: 1}                   # default: 2, as you want for more than a try
  proxy: {replicas: 1, tables: [shop-orders]}
