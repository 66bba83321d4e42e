# refused: the naming of a Table's keys cannot be changed; create another Table and import into it
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: renamed-keys}
spec: {literalKeys: true}
---
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: renamed-keys}
spec: {literalKeys: false}
