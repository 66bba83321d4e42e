# refused: a policy stays with its tenant; create another AccessPolicy
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: sold}
spec: {tenant: shop, secretName: web, rules: [{tables: [orders], allKeys: true, role: read}]}
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: sold}
spec: {tenant: bank, secretName: web, rules: [{tables: [orders], allKeys: true, role: read}]}
