apiVersion: v1
kind: Service
metadata: { name: peers }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: db }
  ports: [{ name: epmd, port: 4369 }, { name: distribution, port: 25672 }, { name: http, port: 15672 }]
---
apiVersion: v1
kind: Service
metadata: { name: amqp }
spec:
  selector: { app: db }
  ports: [{ port: 5672 }]
---
apiVersion: v1
kind: Secret
metadata: { name: erlang }
stringData: { cookie: of-this-test-only }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: scripts }
data:
  start.sh: |
    echo "$COOKIE" >/data/.erlang.cookie
    chmod 600 /data/.erlang.cookie
    exec /usr/lib/rabbitmq/bin/rabbitmq-server
  enabled_plugins: "[rabbitmq_management]."
  # A new member that finds none of these founds a cluster: this relies on the order.
  rabbitmq.conf: |
    loopback_users = none
    cluster_partition_handling = pause_minority
    cluster_formation.peer_discovery_backend = classic_config
    cluster_formation.discovery_retry_limit = 1
    cluster_formation.classic_config.nodes.0 = rabbit@db-0.peers.rabbitmq.svc.cluster.local
    cluster_formation.classic_config.nodes.1 = rabbit@db-1.peers.rabbitmq.svc.cluster.local
    cluster_formation.classic_config.nodes.2 = rabbit@db-2.peers.rabbitmq.svc.cluster.local
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  serviceName: peers
  replicas: 3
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
      volumes: [{ name: scripts, configMap: { name: scripts } }]
      containers:
        - name: rabbitmq
          image: clusters
          command: [sh, /scripts/start.sh]
          env:
            - { name: SETTING, value: "1111" }
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: COOKIE, valueFrom: { secretKeyRef: { name: erlang, key: cookie } } }
            - { name: HOME, value: /data }
            - { name: RABBITMQ_NODENAME, value: rabbit@$(POD).peers.rabbitmq.svc.cluster.local }
            - { name: RABBITMQ_USE_LONGNAME, value: "true" }
            - { name: RABBITMQ_MNESIA_BASE, value: /data/mnesia }
            - { name: RABBITMQ_LOG_BASE, value: /tmp }
            - { name: RABBITMQ_LOGS, value: "-" }
            - { name: RABBITMQ_CONFIG_FILE, value: /scripts/rabbitmq.conf }
            - { name: RABBITMQ_ENABLED_PLUGINS_FILE, value: /scripts/enabled_plugins }
            - { name: RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS, value: +S 1 +sbwt none +sbwtdcpu none +sbwtdio none +Q 4096 }
          volumeMounts: [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
          lifecycle:
            preStop: { exec: { command: [/usr/lib/rabbitmq/bin/rabbitmq-upgrade, await_online_quorum_plus_one, --timeout, "30"] } }
          readinessProbe: { tcpSocket: { port: 5672 }, periodSeconds: 2 }
