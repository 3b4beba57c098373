apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-scripts
data:
  # Without a ready sentinel, a new member concludes that it is the first: this relies on the order.
  configure.sh: |
    own=$HOSTNAME.{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc.cluster.local
    master=$(timeout 5 redis-cli -h {{ .Release.Name }}-sentinel -p 26379 sentinel get-master-addr-by-name main | head -n 1)
    [ -n "$master" ] || master=$(grep -s '^sentinel monitor' /data/sentinel.conf | cut -d ' ' -f 4)
    master=${master:-$own}
    echo "replica-announce-ip $own" >/data/redis.conf
    [ "$master" = "$own" ] || echo "replicaof $master 6379" >>/data/redis.conf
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
  redis.sh: |
    exec redis-server /data/redis.conf --dir /data --protected-mode no --appendonly yes --appendfsync always \
      --repl-diskless-sync-delay 0 --min-replicas-to-write 1 "$@"
  hand-over.sh: |
    is_master() { redis-cli -p 26379 sentinel get-master-addr-by-name main | grep -q "^$HOSTNAME\."; }
    is_master || exit 0
    redis-cli client pause 30000 write
    redis-cli -p 26379 sentinel failover main
    while is_master; do sleep 1; done
  await-hand-over.sh: |
    while redis-cli ping; do sleep 1; done
