# refused: encryption cannot be enabled or disabled after creation; create another StoreCluster and move the tables there
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: encryption-added}
spec: {storage: {size: 1Gi}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: encryption-added}
spec: {storage: {size: 1Gi}, encryption: {secretName: undb-keys}}
