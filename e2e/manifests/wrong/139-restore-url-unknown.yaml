# refused: use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; put credentials in the Secret named by secretName
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {place: {url: /mnt/backups}, id: 20270131-235959-0a1b2c3d}}
