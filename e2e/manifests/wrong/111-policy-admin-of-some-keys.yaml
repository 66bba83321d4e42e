# refused: the admin role cannot be limited to key prefixes; use role: write, or remove prefixes
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: half}
spec: {tenant: shop, secretName: web, rules: [{tables: [orders], prefixes: [eu/], role: admin}]}
