# refused: metadata.name must be 1 to 56 characters from a-z, 0-9 and -, with a letter or digit at both ends; a user name is derived from it
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: shop.web}
spec: {tenant: shop, secretName: web, rules: [{tables: [orders], allKeys: true, role: read}]}
