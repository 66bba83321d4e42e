# refused: 0 would copy nothing; omit the field for no limit
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: wrong}
spec: {to: {claimName: backups}, bytesPerSecond: 0}
