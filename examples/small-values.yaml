# A group of stores with key-value separation: values of 1 KiB or more stay in the log, and the index
# holds only a pointer to them. The file works with both `undb apply` and `kubectl apply`.
# kubernetes/every-field.yaml shows the Kubernetes-only fields, such as volume size and memory.
#
#   undb apply -f examples/
#   undb get storeclusters,tables
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec:
  replicas: 3
  engine: {type: separated, separation: {threshold: 1Ki}}   # type: separated | lsm | sled
