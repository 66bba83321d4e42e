# Every night all tables go to a bucket; one is also taken by hand to a volume, and restored beside itself. See docs/backup-kubernetes.md.
#
#   kubectl create secret generic backup-bucket --from-env-file=bucket.env      AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION
#   undb key new keys && kubectl create secret generic backup-keys --from-file=keys      keep that file elsewhere, too
#   kubectl apply -f examples/kubernetes/backup.yaml                            it needs a PersistentVolumeClaim `backups`, too
#   kubectl get backupschedules,backups,restores
apiVersion: undb.io/v1alpha1
kind: BackupSchedule
metadata: {name: nightly}
spec:
  schedule: "30 2 * * *"        # UTC; the first Backup is made at once
  keep: {last: 3, daily: 14, weekly: 8}
  backup:
    to:
      url: s3://my-bucket/undb  # they lie in undb/NAMESPACE/nightly
      secretName: backup-bucket
      encryption: {secretName: backup-keys}
      elsewhere: true           # the bucket outlives this site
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
  from: {backup: before-upgrade}  # of another cluster: {place: {url: ..., secretName: ...}, id: 20270131-235959-0a1b2c3d}
  newName: default-before
