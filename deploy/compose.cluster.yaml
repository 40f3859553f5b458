# Three nodes on one machine and, with `--profile metrics`, a Prometheus that finds them by name. From the top of the tree:
#   docker compose -f deploy/compose.cluster.yaml up -d
# Any node answers for every key; the ports of this machine are those of the first: 9000, 9001, then 9010, 9011 and 9020, 9021.
# Only this machine can connect. OCACHE_PUBLISH=0.0.0.0 opens the ports to the network, without tokens.
x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  image: ocache
  ulimits:
    nofile: 65536
  # More than -handoff-timeout, -drain-timeout and the time of a checkpoint.
  stop_grace_period: 90s
  restart: unless-stopped
  # For `up --wait`, and for proxies that route to healthy containers. Compose restarts nothing for it.
  healthcheck:
    test: [CMD, wget, -q, --spider, "http://127.0.0.1:9001/ready/traffic"]
    interval: 5s
    timeout: 5s
    start_period: 10m
x-environment: &environment
  OCACHE_CLUSTER_ENABLED: "true"
  OCACHE_SEEDS: node1:7000,node2:7000,node3:7000
  # Give each cluster its own label. With "accept", nodes without a label can be upgraded one by one.
  OCACHE_GOSSIP_LABEL: ${OCACHE_GOSSIP_LABEL:-ocache}
  OCACHE_GOSSIP_LABEL_MODE: ${OCACHE_GOSSIP_LABEL_MODE:-accept}
  OCACHE_TTL: ${OCACHE_TTL:-0}
  OCACHE_MAX_DISK_USAGE: ${OCACHE_MAX_DISK_USAGE:-0}
  OCACHE_MAX_VALUE_SIZE: ${OCACHE_MAX_VALUE_SIZE:-1GiB}
  OCACHE_REJOIN: ${OCACHE_REJOIN:-sync}
  OCACHE_REPLICATION_FACTOR: ${OCACHE_REPLICATION_FACTOR:-1}

services:
  node1:
    <<: *node
    environment: {<<: *environment, OCACHE_NODE_ID: node1}
    ports: ["${OCACHE_PUBLISH:-127.0.0.1}:9000:9000", "${OCACHE_PUBLISH:-127.0.0.1}:9001:9001"]
    volumes: ["data1:/data"]
    networks: {default: {aliases: [ocache-nodes]}}
  node2:
    <<: *node
    environment: {<<: *environment, OCACHE_NODE_ID: node2}
    ports: ["${OCACHE_PUBLISH:-127.0.0.1}:9010:9000", "${OCACHE_PUBLISH:-127.0.0.1}:9011:9001"]
    volumes: ["data2:/data"]
    networks: {default: {aliases: [ocache-nodes]}}
  node3:
    <<: *node
    environment: {<<: *environment, OCACHE_NODE_ID: node3}
    ports: ["${OCACHE_PUBLISH:-127.0.0.1}:9020:9000", "${OCACHE_PUBLISH:-127.0.0.1}:9021:9001"]
    volumes: ["data3:/data"]
    networks: {default: {aliases: [ocache-nodes]}}

  prometheus:
    profiles: [metrics]
    image: prom/prometheus
    command: [--config.file=/etc/prometheus/prometheus-cluster.yml]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus:/etc/prometheus:ro

volumes:
  data1:
  data2:
  data3:
