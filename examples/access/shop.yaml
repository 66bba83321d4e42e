# A tenant, one of its tables, and an access policy (docs/operate/access-control.md).
apiVersion: undb.io/v1alpha1
kind: Tenant
metadata: {name: shop}
spec:
  tables: ["shop-*"]
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: shop-carts}
spec:
  partitioning: {type: range}
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: shop-staff}
spec:
  tenant: shop
  subjects:
    - user: ann
    - certificate: billing
  rules:
    - {tables: ["*"], allKeys: true, role: read}
    - {tables: [shop-carts], prefixes: [ann/], role: write}
    - {tables: [shop-test-*], role: admin}
