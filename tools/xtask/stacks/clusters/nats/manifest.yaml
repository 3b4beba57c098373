apiVersion: v1
kind: Service
metadata: { name: peers }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: db }
  ports: [{ name: cluster, port: 6222 }, { name: monitor, port: 8222 }]
---
apiVersion: v1
kind: Service
metadata: { name: nats }
spec:
  selector: { app: db }
  ports: [{ port: 4222 }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: config }
data:
  nats.conf: |
    server_name: $POD
    max_connections: $SETTING
    http: 8222
    pid_file: /tmp/nats.pid
    lame_duck_grace_period: 1s
    lame_duck_duration: 30s
    jetstream { store_dir: /data, max_file_store: 100M }
    cluster {
      name: db
      port: 6222
      routes: [nats://db-0.peers:6222, nats://db-1.peers:6222, nats://db-2.peers:6222]
    }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  serviceName: peers
  replicas: 3
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: db } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
  template:
    metadata: { labels: { app: db } }
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: { runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001 }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm: { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: db } } }
      volumes: [{ name: config, configMap: { name: config } }]
      containers:
        - name: nats
          image: clusters
          command: [nats-server, --config, /config/nats.conf]
          env:
            - { name: SETTING, value: "1111" }
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
          volumeMounts: [{ name: data, mountPath: /data }, { name: config, mountPath: /config }]
          lifecycle: { preStop: { exec: { command: [nats-server, --signal, ldm=/tmp/nats.pid] } } }
          startupProbe: { httpGet: { path: /healthz, port: 8222 }, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 90 }
          readinessProbe: { httpGet: { path: "/healthz?js-server-only=true", port: 8222 }, periodSeconds: 2, timeoutSeconds: 5 }
