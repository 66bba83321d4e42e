# refused: the warning would come after writes are refused; write at most as much as bytes
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {quota: {bytes: 1Gi, softBytes: 2Gi}}
