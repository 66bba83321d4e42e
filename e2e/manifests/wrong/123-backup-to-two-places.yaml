# refused: a place is a volume or an object store; write claimName or url, not both
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: wrong}
spec: {to: {claimName: backups, url: "s3://bucket"}}
