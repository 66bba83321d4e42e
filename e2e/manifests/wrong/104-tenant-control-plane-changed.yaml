# refused: a Tenant cannot move to another ControlPlane; create another Tenant there
apiVersion: undb.io/v1alpha1
kind: Tenant
metadata: {name: shop}
spec: {tables: [orders], controlPlaneRef: {name: a}}
---
apiVersion: undb.io/v1alpha1
kind: Tenant
metadata: {name: shop}
spec: {tables: [orders], controlPlaneRef: {name: b}}
