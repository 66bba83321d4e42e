# refused: a Backup cannot be changed; apply a new one with a different name
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: changed}
spec: {to: {claimName: backups}}
---
apiVersion: undb.io/v1alpha1
kind: Backup
metadata: {name: changed}
spec: {to: {claimName: others}}
