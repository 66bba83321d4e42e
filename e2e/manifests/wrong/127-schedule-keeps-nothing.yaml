# refused: this would keep only the newest backup; write last, hourly, daily or weekly (last: 1 if that is meant)
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: wrong}
spec: {schedule: "@daily", keep: {daily: 0}, backup: {to: {claimName: backups}}}
