# refused: 0 would refuse every request; leave it out for no bound
apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: packages}
spec: {quota: {bytesPerSecond: 0}}
