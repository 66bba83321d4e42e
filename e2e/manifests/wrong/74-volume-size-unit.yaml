# refused: this is not a size; write it without a B, as in 10Gi or 10G
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {storage: {size: 10GB}}
