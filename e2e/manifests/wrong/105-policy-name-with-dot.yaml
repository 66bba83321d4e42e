# refused: metadata.name must have 1 to 56 of a-z, 0-9 and -, with a letter or digit at both ends; the name of a user is made from it
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: shop.web}
spec: {tenant: shop, secretName: web, rules: [{tables: [orders], allKeys: true, role: read}]}
