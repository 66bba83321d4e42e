# refused: 0 would reject every request; omit the field for no limit
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {quota: {bytesPerSecond: 0}}
