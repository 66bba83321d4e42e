# refused: finalizedImage finalizes an upgrade by databaseImage; set databaseImage, or remove finalizedImage
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: wrong}
spec: {finalizedImage: "undb:2"}
