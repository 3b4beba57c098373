apiVersion: v1
kind: Service
metadata: { name: peers }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: db }
  ports: [{ name: galera, port: 4567 }, { name: mysql, port: 3306 }]
---
apiVersion: v1
kind: Service
metadata: { name: mysql }
spec:
  selector: { app: db }
  ports: [{ port: 3306 }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: scripts }
data:
  # A new member that finds no ready one founds the cluster: this relies on the order.
  start.sh: |
    set -- --defaults-file=/scripts/my.cnf --max-connections="$SETTING" --wsrep-node-address="$(hostname -i)"
    if [ -e /data/mysql/grastate.dat ]; then
      position=$(mariadbd "$@" --wsrep-recover 2>&1 | sed -n 's/.*Recovered position: //p')
      set -- "$@" --wsrep-start-position="$position"
    elif mariadb -h mysql -u app --connect-timeout 5 -e 'SELECT 1'; then
      mkdir -p /data/mysql
    else
      mariadb-install-db --no-defaults --datadir=/data/mysql --innodb-log-file-size=8M --skip-test-db >/dev/null
      set -- "$@" --wsrep-new-cluster --init-file=/scripts/init.sql
    fi
    exec mariadbd "$@"
  init.sql: |
    CREATE DATABASE app;
    CREATE USER app;
    GRANT ALL ON app.* TO app;
    CREATE TABLE app.writes (name varchar(40) PRIMARY KEY);
  my.cnf: |
    [mariadbd]
    datadir = /data/mysql
    socket = /tmp/mysql.sock
    pid-file = /tmp/mysql.pid
    bind-address = 0.0.0.0
    skip-name-resolve
    binlog-format = row
    innodb-buffer-pool-size = 32M
    innodb-log-file-size = 8M
    wsrep-on = on
    wsrep-provider = /usr/lib/galera/libgalera_smm.so
    wsrep-provider-options = "gcache.size=16M; pc.wait_prim_timeout=PT5M"
    wsrep-cluster-address = gcomm://db-0.peers,db-1.peers,db-2.peers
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
        - name: mariadb
          image: clusters
          command: [sh, /scripts/start.sh]
          env: [{ name: SETTING, value: "1111" }]
          volumeMounts: [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
          readinessProbe:
            exec: { command: [sh, -c, "mariadb -h 127.0.0.1 -u app -Ne \"SHOW STATUS LIKE 'wsrep_local_state_comment'\" | grep -q Synced"] }
            periodSeconds: 2
            timeoutSeconds: 5
