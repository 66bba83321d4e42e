# refused: softBytes must not exceed bytes, or the warning would come after writes are rejected
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {quota: {bytes: 1Gi, softBytes: 2Gi}}
