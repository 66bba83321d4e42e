# refused: the rule must specify its keys: set either prefixes or allKeys: true
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: blank}
spec: {tenant: shop, secretName: web, rules: [{tables: [orders], role: write}]}
