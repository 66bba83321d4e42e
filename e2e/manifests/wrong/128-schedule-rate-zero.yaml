# refused: 0 would copy nothing; omit the field for no limit
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: wrong}
spec: {schedule: "@daily", keep: {last: 3}, backup: {to: {claimName: backups}, bytesPerSecond: 0}}
