# Runs examples/clients/go/visits once, with the endpoint, CA and token from the Secret undb-client.
# See docs/get-started/kubernetes-quickstart.md.
apiVersion: batch/v1
kind: Job
metadata: {name: visits}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      containers:
        - name: visits
          image: localhost/undb-example:0.1.2
          env:
            - {name: UNDB_ENDPOINT, valueFrom: {secretKeyRef: {name: undb-client, key: endpoint}}}
            - {name: UNDB_TOKEN_FILE, value: /undb/token}
            - {name: UNDB_CA_FILE, value: /undb/ca.crt}
          resources: {requests: {cpu: 10m, memory: 32Mi}}
          volumeMounts: [{name: undb, mountPath: /undb, readOnly: true}]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
      volumes: [{name: undb, secret: {secretName: undb-client}}]
