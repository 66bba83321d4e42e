# refused: set either backup (the name of a Backup), or both place and id, or time with schedule or place
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {place: {claimName: backups}}}
