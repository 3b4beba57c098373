# Members find each other by name before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: {{ .Release.Name }}
  ports: [{ name: redis, port: 6379 }, { name: sentinel, port: 26379 }]
---
# Clients ask it for the master.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-sentinel
spec:
  selector:
    app: {{ .Release.Name }}
  ports: [{ name: sentinel, port: 26379 }]
