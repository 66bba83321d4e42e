# refused: an id looks like 20270131-235959-0a1b2c3d; status.backupId of a Backup has it, and `undb backup list PLACE`
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {place: {claimName: backups}, id: latest}}
