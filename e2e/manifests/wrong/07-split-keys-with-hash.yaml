# refused: splitKeys applies only to range partitioning; set shards, or type: range
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {partitioning: {type: hash, splitKeys: ["g", "n"]}}
