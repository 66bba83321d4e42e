# refused: graceSeconds is for tenants that leave this Router; for those that no Router named, set it in the RouterGroup default with undb apply
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: graceful}
spec: {graceSeconds: 10}
