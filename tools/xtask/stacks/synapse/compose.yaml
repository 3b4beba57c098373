services:
  synapse:
    image: synapse
    hostname: matrix.example.test
    restart: unless-stopped
    environment:
      - SYNAPSE_CONFIG_PATH=/config/homeserver.yaml
    volumes:
      - ./files:/data
      - ./homeserver.yaml:/config/homeserver.yaml:ro
    depends_on:
      db: { condition: service_healthy }
    ports: ["8008:8008/tcp"]
    healthcheck:
      test: [CMD, curl, -fsS, "http://localhost:8008/health"]
      interval: 2s
      retries: 60
  db:
    image: postgres
    volumes: ["./schemas:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD-SHELL, pg_isready -h 127.0.0.1 -U postgres]
      interval: 2s
      retries: 60
