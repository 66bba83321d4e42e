# refused: the policy grants access to nobody; set subjects or secretName
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: nobody}
spec: {tenant: shop, rules: [{tables: [orders], allKeys: true, role: read}]}
