# refused: an AccessPolicy cannot move to another ControlPlane; create another AccessPolicy
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: moved}
spec: {tenant: shop, secretName: web, controlPlaneRef: {name: a}, rules: [{tables: [orders], allKeys: true, role: read}]}
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: moved}
spec: {tenant: shop, secretName: web, controlPlaneRef: {name: b}, rules: [{tables: [orders], allKeys: true, role: read}]}
