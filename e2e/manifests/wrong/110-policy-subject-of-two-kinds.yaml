# refused: set exactly one of user, certificate, serviceAccount
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: two}
spec: {tenant: shop, subjects: [{user: ann, serviceAccount: shop/web}], rules: [{tables: [orders], allKeys: true, role: read}]}
