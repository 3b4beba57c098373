# Four volumes connect the three services, so they move together. n1 runs the clients.
name: shop
services:
  db:
    image: pg
    user: postgres
    command: [/bin/database]
    environment: { RELEASE: "1" }
    volumes: ["pgdata:/data", "socket:/socket"]
    healthcheck: { test: [CMD, /pg/pg_isready, -h, /socket], interval: 5s, timeout: 30s, retries: 60 }
    restart: always
    stop_signal: SIGINT
    stop_grace_period: 60s
    deploy: { placement: { constraints: [node.hostname != n1] } }
  web:
    image: pg
    user: "33:33"
    command: [/bin/busybox, httpd, -f, -p, "8080", -h, /www]
    environment: { RELEASE: "1" }
    volumes: ["uploads:/uploads", "socket:/socket"]
    restart: always
    deploy: { replicas: 2 }
  backup:
    image: pg
    user: postgres
    command: [/bin/busybox, sh, -c, "while sleep 30; do /bin/backup; done"]
    volumes: ["pgdata:/data:ro", "socket:/socket:ro", "uploads:/uploads:ro", "backups:/backups"]
    restart: always
volumes: { pgdata: {}, socket: {}, uploads: {}, backups: {} }
