# refused: limits requires tenants; list this Router's tenants, or remove limits
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: limited}
spec: {limits: {connections: 10}}
