apiVersion: v1
kind: Service
metadata: { name: peers }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: db }
  ports: [{ name: redis, port: 6379 }, { name: bus, port: 16379 }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: scripts }
data:
  # The first three share the slots, and the others are their replicas. Members know each other by address.
  join.sh: |
    ordinal=${HOSTNAME##*-}
    address() { getent hosts "db-$1.peers" | cut -d ' ' -f 1; }
    until redis-cli ping | grep -q PONG; do sleep 1; done
    redis-cli cluster info | grep -q '^cluster_known_nodes:1\s' || exit 0
    if [ "$ordinal" = 0 ]; then
      for n in 1 2; do until redis-cli -h db-$n.peers ping; do sleep 1; done; done
      redis-cli --cluster create "$(address 0):6379" "$(address 1):6379" "$(address 2):6379" --cluster-yes
    elif [ "$ordinal" -gt 2 ]; then
      master=$(redis-cli -h "db-$((ordinal % 3)).peers" cluster myid)
      redis-cli cluster meet "$(address 0)" 6379
      until redis-cli cluster replicate "$master" | grep -q OK; do sleep 1; done
    fi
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
      volumes: [{ name: scripts, configMap: { name: scripts } }]
      containers:
        - name: redis
          image: clusters
          command: [redis-server, --dir, /data, --protected-mode, "no", --appendonly, "yes", --appendfsync, always]
          args: [--cluster-enabled, "yes", --cluster-require-full-coverage, "no", --cluster-announce-ip, $(POD_IP), --maxclients, $(SETTING)]
          env:
            - { name: SETTING, value: "1111" }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
          volumeMounts: [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
          lifecycle: { postStart: { exec: { command: [sh, /scripts/join.sh] } } }
          readinessProbe:
            exec: { command: [sh, -c, "redis-cli cluster info | grep -q cluster_state:ok"] }
            periodSeconds: 2
            timeoutSeconds: 5
