apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/instance: undb
    app.kubernetes.io/managed-by: undb-operator
    app.kubernetes.io/name: undb
    undb.io/component: meta
    undb.io/control-plane: undb
  name: undb-meta
  namespace: ns
  ownerReferences:
  - apiVersion: undb.io/v1alpha1
    controller: true
    kind: ControlPlane
    name: undb
    uid: u
spec:
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 3
  revisionHistoryLimit: 2
  selector:
    matchLabels:
      app.kubernetes.io/instance: undb
      app.kubernetes.io/name: undb
      undb.io/component: meta
      undb.io/control-plane: undb
  serviceName: undb-meta
  template:
    metadata:
      annotations:
        kubectl.kubernetes.io/default-container: undb
        prometheus.io/port: "9090"
        prometheus.io/scrape: "true"
        undb.io/template-hash: 0233f5812644641f
      labels:
        app.kubernetes.io/instance: undb
        app.kubernetes.io/managed-by: undb-operator
        app.kubernetes.io/name: undb
        team: a
        undb.io/component: meta
        undb.io/control-plane: undb
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - run
        - meta
        - --config
        - /etc/undb/config.toml
        - --admin
        - 0.0.0.0:9090
        - --log-format
        - json
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        - name: UNDB_UNKNOWN_SETTINGS
          value: ignore
        - name: POD_INDEX
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
        - name: UNDB_NODE
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: UNDB_MANAGED_BY
          value: undb-operator
        image: undb:1
        name: undb
        ports:
        - containerPort: 7390
          name: grpc
        - containerPort: 9090
          name: admin
        readinessProbe:
          failureThreshold: 2
          httpGet:
            path: /readyz
            port: 9090
          periodSeconds: 2
          timeoutSeconds: 2
        resources:
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsNonRoot: true
        startupProbe:
          failureThreshold: 150
          httpGet:
            path: /healthz
            port: 9090
          periodSeconds: 2
          timeoutSeconds: 2
        volumeMounts:
        - mountPath: /etc/undb
          name: files
          readOnly: true
        - mountPath: /tmp
          name: tmp
        - mountPath: /var/lib/undb
          name: data
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 40
      tolerations:
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
      - key: mine
        operator: Exists
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: undb
            app.kubernetes.io/name: undb
            undb.io/component: meta
            undb.io/control-plane: undb
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: undb
            app.kubernetes.io/name: undb
            undb.io/component: meta
            undb.io/control-plane: undb
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - name: files
        projected:
          defaultMode: 288
          sources:
          - configMap:
              items:
              - key: config.toml
                path: config.toml
              name: undb-meta-config-1
          - secret:
              items:
              - key: token
                path: token
              - key: admin-token
                path: admin-token
              name: undb-token
          - configMap:
              items:
              - key: begun
                path: begun
              name: undb-begun
              optional: true
          - secret:
              items:
              - key: tls.crt
                path: tls/tls.crt
              - key: tls.key
                path: tls/tls.key
              - key: ca.crt
                path: tls/ca.crt
              name: undb-tls
      - emptyDir:
          sizeLimit: 64Mi
        name: tmp
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      labels:
        app.kubernetes.io/instance: undb
        app.kubernetes.io/name: undb
        undb.io/component: meta
        undb.io/control-plane: undb
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 1Gi
