# refused: certificate configures the request to cert-manager; set issuerRef, or remove certificate
apiVersion: undb.io/v1alpha1
kind: ControlPlane
metadata: {name: wrong}
spec: {tls: {certificate: {commonName: undb.example.com}}}
