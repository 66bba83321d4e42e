# A tenant with a table and a dedicated Router, and an application that may write only that table.
# It assumes the chart's first database in the namespace `undb`. See docs/operate/access-control.md.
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
    - serviceAccount: undb/shop-web        # NAMESPACE/NAME: its Pods need no UNDB token
  secretName: shop-web-undb                # receives endpoint, ca.crt, user and token; also for Redis clients
  rules:
    - {tables: [shop-orders], allKeys: true, role: write} # or only some keys: prefixes: [eu/]
---
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: shop}
spec:
  tenants: [shop]
  limits: {connections: 1000}              # per tenant and process
  routing: {replicas: 1}                   # default: 2; use at least 2 in production
  proxy: {replicas: 1, tables: [shop-orders]}
