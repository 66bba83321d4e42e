# A nightly backup of all tables to a bucket, a one-off backup of one table to a volume, and a restore of that
# table under a new name. See docs/operate/backups-on-kubernetes.md.
#
#   kubectl create secret generic backup-bucket --from-env-file=bucket.env      AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION
#   undb key new keys && kubectl create secret generic backup-keys --from-file=keys      keep a copy of the key file elsewhere
#   kubectl apply -f examples/kubernetes/backup.yaml                            also needs a PersistentVolumeClaim `backups`
#   kubectl get backupschedules,backups,restores
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: nightly}
spec:
  schedule: "30 2 * * *"        # UTC; the first Backup is created immediately
  keep: {last: 3, daily: 14, weekly: 8}
  backup:
    to:
      url: s3://my-bucket/undb  # backups are stored under undb/NAMESPACE/nightly
      secretName: backup-bucket
      encryption: {secretName: backup-keys}
      elsewhere: true           # the bucket survives the loss of this site
    bytesPerSecond: 50Mi
---
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: before-upgrade}
spec:
  tables: [default]
  to: {claimName: backups, path: by-hand}
---
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: look-back}
spec:
  from: {backup: before-upgrade}  # from another cluster: {place: {url: ..., secretName: ...}, id: 20270131-235959-0a1b2c3d}
  newName: default-before
