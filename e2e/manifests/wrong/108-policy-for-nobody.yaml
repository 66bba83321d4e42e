# refused: nobody gets these rights; write subjects, or a secretName
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: nobody}
spec: {tenant: shop, rules: [{tables: [orders], allKeys: true, role: read}]}
