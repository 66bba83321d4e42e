# refused: must be a node label key, for example topology.kubernetes.io/zone or kubernetes.io/hostname
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {topology: {spread: the zone}}
