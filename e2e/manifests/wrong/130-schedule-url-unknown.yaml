# refused: use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; put credentials in the Secret named by secretName
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: wrong}
spec: {schedule: "@daily", keep: {last: 3}, backup: {to: {url: "https://bucket"}}}
