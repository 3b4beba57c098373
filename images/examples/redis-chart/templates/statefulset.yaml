apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      app: {{ .Release.Name }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: {{ .Values.storage }}
  template:
    metadata:
      labels:
        app: {{ .Release.Name }}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: { runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001 }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: {{ .Release.Name }}
      volumes:
        - name: scripts
          configMap:
            name: {{ .Release.Name }}-scripts
      initContainers:
        - name: configure
          image: {{ .Values.image }}
          command: [sh, /scripts/configure.sh]
          volumeMounts: [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
      containers:
        - name: redis
          image: {{ .Values.image }}
          command: [sh, /scripts/redis.sh, --maxclients, "{{ .Values.maxClients }}"]
          {{- with .Values.env }}
          env:
            {{- range $name, $value := . }}
            - { name: {{ $name }}, value: {{ quote $value }} }
            {{- end }}
          {{- end }}
          volumeMounts: [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
          lifecycle: { preStop: { exec: { command: [sh, /scripts/hand-over.sh] } } }
          readinessProbe:
            exec: { command: [sh, -c, "redis-cli role | grep -qx -e master -e connected"] }
            initialDelaySeconds: 5
            periodSeconds: 2
            timeoutSeconds: 5
        - name: sentinel
          image: {{ .Values.image }}
          command: [redis-server, /data/sentinel.conf, --sentinel]
          volumeMounts: [{ name: data, mountPath: /data }, { name: scripts, mountPath: /scripts }]
          lifecycle: { preStop: { exec: { command: [sh, /scripts/await-hand-over.sh] } } }
          readinessProbe: { exec: { command: [redis-cli, -p, "26379", ping] }, periodSeconds: 2, timeoutSeconds: 5 }
