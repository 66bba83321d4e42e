# refused: a backup location is a volume or an object store; set exactly one of claimName and url
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: wrong}
spec: {from: {place: {path: daily}, id: 20270131-235959-0a1b2c3d}}
