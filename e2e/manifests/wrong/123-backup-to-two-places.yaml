# refused: a backup location is a volume or an object store; set exactly one of claimName and url
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: wrong}
spec: {to: {claimName: backups, url: "s3://bucket"}}
