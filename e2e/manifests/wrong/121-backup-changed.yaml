# refused: a Backup cannot be changed; apply another one, under another name
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: changed}
spec: {to: {claimName: backups}}
---
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: changed}
spec: {to: {claimName: others}}
