# refused: a place is a volume or an object store; write claimName or url, not both
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: wrong}
spec: {schedule: "@daily", keep: {last: 3}, backup: {to: {path: daily}}}
