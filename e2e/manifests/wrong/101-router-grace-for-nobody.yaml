# refused: graceSeconds requires tenants; for tenants that no Router lists, set it in the RouterGroup named default with undb apply
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: graceful}
spec: {graceSeconds: 10}
