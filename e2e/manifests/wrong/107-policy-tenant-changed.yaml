# refused: the tenant of a policy cannot be changed; create another AccessPolicy
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: sold}
spec: {tenant: shop, secretName: web, rules: [{tables: [orders], allKeys: true, role: read}]}
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: sold}
spec: {tenant: bank, secretName: web, rules: [{tables: [orders], allKeys: true, role: read}]}
