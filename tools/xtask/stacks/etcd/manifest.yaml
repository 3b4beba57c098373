apiVersion: v1
kind: Service
metadata: { name: etcd-headless, namespace: etcd }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: etcd }
  ports: [{ name: peer, port: 2380 }, { name: client, port: 2379 }]
---
apiVersion: v1
kind: Service
metadata: { name: store, namespace: etcd }
spec:
  selector: { app: etcd }
  ports: [{ port: 80, targetPort: client }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: etcd, namespace: etcd }
spec:
  serviceName: etcd-headless
  replicas: 3
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: etcd } }
  template:
    metadata: { labels: { app: etcd } }
    spec:
      containers:
        - name: etcd
          image: etcd
          ports: [{ name: client, containerPort: 2379 }, { name: peer, containerPort: 2380 }]
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: DOMAIN, value: etcd-headless.$(NAMESPACE).svc.cluster.local }
          command: [etcd]
          args:
            - --name=$(POD)
            - --data-dir=/data/etcd
            - --quota-backend-bytes=111100000
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD).$(DOMAIN):2379
            - --initial-advertise-peer-urls=http://$(POD).$(DOMAIN):2380
            - --initial-cluster=etcd-0=http://etcd-0.$(DOMAIN):2380,etcd-1=http://etcd-1.$(DOMAIN):2380,etcd-2=http://etcd-2.$(DOMAIN):2380
          readinessProbe: { httpGet: { path: /health, port: client }, periodSeconds: 1, timeoutSeconds: 5 }
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
