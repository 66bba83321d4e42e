# Two tables of the tenant `shop`, and two that its user must never see.
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: shop-orders}
spec:
  partitioning: {type: range, splitKeys: [order/1, order/2, order/3, order/4, order/5, order/6, order/7, order/8, order/9]}
  quota: {bytes: 64Mi}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: shop-carts}
spec:
  partitioning: {type: hash, shards: 4}
  quota: {bytes: 16Mi}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: billing-events}
spec:
  partitioning: {type: range, splitKeys: [order/5]}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: billing-accounts}
spec:
  partitioning: {type: hash, shards: 2}
---
apiVersion: undb.io/v1alpha1
kind: Tenant
metadata: {name: shop}
spec:
  tables: ["shop-*"]
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: shop-admins}
spec:
  tenant: shop
  subjects: [{user: ann}]
  rules: [{tables: ["shop-*"], role: admin}]
