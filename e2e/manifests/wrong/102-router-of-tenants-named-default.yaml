# refused: default is the group of all tenants that no Router names; give a Router with tenants another name
apiVersion: undb.io/v1alpha1
kind: Router
metadata: {name: default}
spec: {tenants: [shop]}
