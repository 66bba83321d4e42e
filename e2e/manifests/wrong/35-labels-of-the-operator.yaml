# refused: labels that begin with undb.io/ are reserved for the operator; use another prefix
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small-values}
spec: {podTemplate: {metadata: {labels: {undb.io/store: mine}}}}
