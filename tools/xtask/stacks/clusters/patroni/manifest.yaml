apiVersion: v1
kind: Service
metadata: { name: peers }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: db }
  ports: [{ name: sql, port: 5432 }, { name: api, port: 8008 }]
---
apiVersion: v1
kind: Service
metadata: { name: etcd }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: etcd }
  ports: [{ name: client, port: 2379 }, { name: peer, port: 2380 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: etcd }
spec:
  serviceName: etcd
  replicas: 3 # not scaled
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: etcd } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
  template:
    metadata: { labels: { app: etcd } }
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: etcd } } }
      containers:
        - name: etcd
          image: clusters
          env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
          command:
            - etcd
            - --name=$(POD)
            - --data-dir=/data/etcd
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD).etcd:2379
            - --initial-advertise-peer-urls=http://$(POD).etcd:2380
            - --initial-cluster=etcd-0=http://etcd-0.etcd:2380,etcd-1=http://etcd-1.etcd:2380,etcd-2=http://etcd-2.etcd:2380
          readinessProbe: { httpGet: { path: /health, port: 2379 }, periodSeconds: 2, timeoutSeconds: 5 }
          volumeMounts: [{ name: data, mountPath: /data }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: scripts }
data:
  start.sh: |
    export PATRONI_NAME=$HOSTNAME
    export PATRONI_RESTAPI_CONNECT_ADDRESS=$HOSTNAME.peers:8008 PATRONI_POSTGRESQL_CONNECT_ADDRESS=$HOSTNAME.peers:5432
    # fsGroup opens the directory to the group, which PostgreSQL refuses.
    [ ! -d /data/postgres ] || chmod 700 /data/postgres
    exec patroni /scripts/patroni.yaml
  patroni.yaml: |
    scope: db
    restapi: { listen: "0.0.0.0:8008" }
    etcd3: { hosts: ["etcd-0.etcd:2379", "etcd-1.etcd:2379", "etcd-2.etcd:2379"] }
    bootstrap:
      dcs:
        ttl: 25
        loop_wait: 2
        retry_timeout: 10
        synchronous_mode: true
        synchronous_mode_strict: true
        postgresql: { use_pg_rewind: true, parameters: { shared_buffers: 16MB, max_wal_size: 128MB } }
      initdb: [data-checksums, { locale: C }]
    postgresql:
      listen: 0.0.0.0:5432
      data_dir: /data/postgres
      bin_dir: /usr/lib/postgresql/15/bin
      pgpass: /tmp/pgpass
      basebackup: { checkpoint: fast }
      authentication: { superuser: { username: postgres }, replication: { username: replicator } }
      parameters: { unix_socket_directories: /tmp }
      pg_hba: [local all all trust, host all all all trust, host replication all all trust]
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
        - name: patroni
          image: clusters
          command: [sh, /scripts/start.sh]
          env: [{ name: SETTING, value: "1111" }]
          volumeMounts: [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
          readinessProbe: { httpGet: { path: /readiness, port: 8008 }, periodSeconds: 2, timeoutSeconds: 5 }
