# refused: a Router serves some tenants or everybody else from its start; create another Router
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: for-all}
spec: {}
---
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: for-all}
spec: {tenants: [shop]}
