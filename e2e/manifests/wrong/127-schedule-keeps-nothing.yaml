# refused: set last, hourly, daily or weekly; to keep only the newest backup, set last: 1
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: wrong}
spec: {schedule: "@daily", keep: {daily: 0}, backup: {to: {claimName: backups}}}
