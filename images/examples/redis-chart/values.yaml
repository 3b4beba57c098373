image: redis:7
# At least 3, because two sentinels have to agree on a failover.
replicas: 3
storage: 1Gi
maxClients: 10000
env: {}
