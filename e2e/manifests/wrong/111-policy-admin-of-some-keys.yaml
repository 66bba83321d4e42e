# refused: who may delete a table is not confined to keys; write role: write, or leave prefixes out
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: half}
spec: {tenant: shop, secretName: web, rules: [{tables: [orders], prefixes: [eu/], role: admin}]}
