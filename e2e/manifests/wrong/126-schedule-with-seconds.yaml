# refused: use five cron fields, for example 30 2 * * *, or @hourly, @daily, @weekly or @monthly
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: wrong}
spec: {schedule: "0 30 2 * * *", keep: {last: 3}, backup: {to: {claimName: backups}}}
