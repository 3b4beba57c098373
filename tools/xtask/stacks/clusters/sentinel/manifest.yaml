apiVersion: v1
kind: Service
metadata: { name: peers }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: db }
  ports: [{ name: redis, port: 6379 }, { name: sentinel, port: 26379 }]
---
apiVersion: v1
kind: Service
metadata: { name: redis }
spec:
  selector: { app: db }
  ports: [{ name: sentinel, port: 26379 }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: scripts }
data:
  # Without a ready sentinel, a new member concludes that it is the first: this relies on the order.
  find-master.sh: |
    own=$HOSTNAME.peers.$NAMESPACE.svc.cluster.local
    master=$(timeout 5 redis-cli -h redis -p 26379 sentinel get-master-addr-by-name main | head -n 1)
    [ -n "$master" ] || master=$(awk '$2 == "monitor" { print $4 }' /data/sentinel.conf)
    master=${master:-$own}
  redis.sh: |
    . /scripts/find-master.sh
    [ "$master" = "$own" ] || set -- --replicaof "$master" 6379
    exec redis-server --dir /data --protected-mode no --appendonly yes --appendfsync always \
      --replica-announce-ip "$own" --repl-diskless-sync-delay 0 --min-replicas-to-write 1 --maxclients "$SETTING" "$@"
  sentinel.sh: |
    . /scripts/find-master.sh
    cat >/data/sentinel.conf <<END
    protected-mode no
    sentinel resolve-hostnames yes
    sentinel announce-hostnames yes
    sentinel announce-ip $own
    sentinel myid $(echo "$own" | sha1sum | cut -c -40)
    sentinel monitor main $master 6379 2
    sentinel down-after-milliseconds main 5000
    sentinel failover-timeout main 10000
    END
    exec redis-server /data/sentinel.conf --sentinel
  hand-over.sh: |
    is_master() { redis-cli -p 26379 sentinel get-master-addr-by-name main | grep -q "^$HOSTNAME\."; }
    is_master || exit 0
    redis-cli client pause 30000 write
    redis-cli -p 26379 sentinel failover main
    while is_master; do sleep 1; done
  await-hand-over.sh: |
    while redis-cli ping; do sleep 1; done
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  serviceName: peers
  replicas: 3 # scaled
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
        - name: redis
          image: clusters
          command: [sh, /scripts/redis.sh]
          env: &env
            - { name: SETTING, value: "1111" }
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
          volumeMounts: &mounts [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
          lifecycle: { preStop: { exec: { command: [sh, /scripts/hand-over.sh] } } }
          readinessProbe:
            exec: { command: [sh, -c, "redis-cli role | grep -qx -e master -e connected"] }
            initialDelaySeconds: 5
            periodSeconds: 2
            timeoutSeconds: 5
        - name: sentinel
          image: clusters
          command: [sh, /scripts/sentinel.sh]
          env: *env
          volumeMounts: *mounts
          lifecycle: { preStop: { exec: { command: [sh, /scripts/await-hand-over.sh] } } }
          readinessProbe: { exec: { command: [redis-cli, -p, "26379", ping] }, periodSeconds: 2, timeoutSeconds: 5 }
