# refused: a backup id looks like 20270131-235959-0a1b2c3d; find it in status.backupId of a Backup, or with `undb backup list PLACE`
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {place: {claimName: backups}, id: latest}}
