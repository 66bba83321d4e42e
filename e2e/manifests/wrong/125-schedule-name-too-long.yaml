# refused: metadata.name must have 1 to 40 of a-z, 0-9 and -, with a letter or digit at both ends; names of Backups are made from it
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa}
spec: {schedule: "@daily", keep: {last: 3}, backup: {to: {claimName: backups}}}
