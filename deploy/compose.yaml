# A node and, with `--profile metrics`, a Prometheus that watches it. From the top of the tree:
#   docker compose -f deploy/compose.yaml up -d
# Options are variables of the shell or of an .env file: OCACHE_TTL=3600 docker compose … up -d
# Only this machine can connect. OCACHE_PUBLISH=0.0.0.0 opens the ports to the network, without tokens.
services:
  ocache:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    image: ocache
    environment:
      OCACHE_TTL: ${OCACHE_TTL:-0}
      OCACHE_MAX_DISK_USAGE: ${OCACHE_MAX_DISK_USAGE:-0}
      OCACHE_MAX_VALUE_SIZE: ${OCACHE_MAX_VALUE_SIZE:-1GiB}
      OCACHE_ALLOWED_HOSTS: ${OCACHE_ALLOWED_HOSTS:-}
      OCACHE_REQUEST_LOGGING: ${OCACHE_REQUEST_LOGGING:-false}
    ports:
      - "${OCACHE_PUBLISH:-127.0.0.1}:9000:9000"
      - "${OCACHE_PUBLISH:-127.0.0.1}:9001:9001"
    volumes:
      - data:/data
    networks: {default: {aliases: [ocache-nodes]}}
    ulimits:
      nofile: 65536
    # More than -drain-timeout and the time of a checkpoint.
    stop_grace_period: 90s
    restart: unless-stopped

  prometheus:
    profiles: [metrics]
    image: prom/prometheus
    command: [--config.file=/etc/prometheus/prometheus-cluster.yml]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus:/etc/prometheus:ro

volumes:
  data:
