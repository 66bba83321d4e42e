# refused: limits are those of the tenants of this Router; name them in tenants, or leave limits out
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: limited}
spec: {limits: {connections: 10}}
