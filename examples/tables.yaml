# A range table: ordered by key, so prefix scans work. It is pre-split into three shards to spread the initial load.
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec:
  storeCluster: small-values
  replication: {factor: 3, minAvailable: 2}
  partitioning: {type: range, splitKeys: ["g", "n"]}                      # or {type: hash, shards: 8}
  ttlSeconds: 0
  quota: {bytes: 10Gi, requestsPerSecond: 20000}
  deletionPolicy: Retain
---
# A hash table: keys are spread evenly over the shards. Records expire after an hour.
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: sessions}
spec:
  storeCluster: small-values
  partitioning: {type: hash, shards: 4}
  ttlSeconds: 3600
  deletionPolicy: Delete
