# refused: a backup location is a volume or an object store; set exactly one of claimName and url
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: wrong}
spec: {schedule: "@daily", keep: {last: 3}, backup: {to: {path: daily}}}
