# refused: metadata.name must be 1 to 40 characters from a-z, 0-9 and -, with a letter or digit at both ends; Backup names are derived from it
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
spec: {schedule: "@daily", keep: {last: 3}, backup: {to: {claimName: backups}}}
