# refused: a Restore cannot be changed; apply a new one with a different name
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: changed}
spec: {from: {backup: nightly}}
---
apiVersion: undb.io/v1alpha1
kind: Restore
metadata: {name: changed}
spec: {from: {backup: nightly}, shards: 4}
