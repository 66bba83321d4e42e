# refused: the tenants field cannot be added or removed after creation; create another Router
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: for-all}
spec: {}
---
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: for-all}
spec: {tenants: [shop]}
