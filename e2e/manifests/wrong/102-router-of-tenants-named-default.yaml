# refused: the name default is reserved for the group of tenants that no Router lists; give a Router with tenants another name
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: default}
spec: {tenants: [shop]}
