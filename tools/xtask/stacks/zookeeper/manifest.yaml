apiVersion: v1
kind: Service
metadata: { name: zk-hs, namespace: zookeeper }
spec:
  clusterIP: None
  selector: { app: zk }
  ports: [{ port: 2888, name: server }, { port: 3888, name: leader-election }]
---
apiVersion: v1
kind: Service
metadata: { name: zk-cs, namespace: zookeeper }
spec:
  selector: { app: zk }
  ports: [{ port: 2181, name: client }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: zk-pdb, namespace: zookeeper }
spec: { selector: { matchLabels: { app: zk } }, maxUnavailable: 1 }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: zk, namespace: zookeeper }
data:
  zoo.cfg: |
    clientPort=2181
    tickTime=2000
    initLimit=10
    syncLimit=5
    maxClientCnxns=1111
    admin.enableServer=false
    4lw.commands.whitelist=ruok,conf
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: zk, namespace: zookeeper }
spec:
  serviceName: zk-hs
  replicas: 3
  selector: { matchLabels: { app: zk } }
  template:
    metadata: { labels: { app: zk } }
    spec:
      securityContext: { runAsUser: 1000, fsGroup: 1000 }
      containers:
        - name: zookeeper
          image: zookeeper
          command: [sh, -c, start-zookeeper 3]
          ports:
            - { containerPort: 2181, name: client }
            - { containerPort: 2888, name: server }
            - { containerPort: 3888, name: leader-election }
          readinessProbe:
            exec: { command: [sh, -c, "echo ruok | nc -w 3 127.0.0.1 2181 | grep imok"] }
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - { name: datadir, mountPath: /var/lib/zookeeper }
            - { name: config, mountPath: /config }
      volumes: [{ name: config, configMap: { name: zk } }]
  volumeClaimTemplates:
    - metadata: { name: datadir }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
