apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: default}
spec: {replicas: 3, planning: {minReplicas: 3, maxReplicas: 9}}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: five-replicas}
spec: {replication: {factor: 5}}
