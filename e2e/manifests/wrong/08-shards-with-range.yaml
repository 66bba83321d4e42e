# refused: shards applies only to hash partitioning; set splitKeys, or type: hash
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {partitioning: {type: range, shards: 8}}
