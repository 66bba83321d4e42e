# refused: the partitioning of a Table cannot be changed; create another Table and import into it
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: cut}
spec: {partitioning: {type: hash, shards: 4}}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: cut}
spec: {partitioning: {type: hash, shards: 8}}
