# refused: 0 would copy nothing; omit the field for no limit
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {backup: nightly}, bytesPerSecond: 0}
