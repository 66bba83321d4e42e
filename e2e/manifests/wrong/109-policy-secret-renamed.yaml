# refused: secretName cannot be changed or removed once set; create another AccessPolicy and delete this one
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: renamed}
spec: {tenant: shop, secretName: a, rules: [{tables: [orders], allKeys: true, role: read}]}
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: renamed}
spec: {tenant: shop, secretName: b, rules: [{tables: [orders], allKeys: true, role: read}]}
