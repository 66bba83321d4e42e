# refused: use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; put credentials in the Secret named by secretName
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: wrong}
spec: {to: {url: "s3://user:password@bucket"}}
