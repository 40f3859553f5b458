# Build it from deploy/kv/Dockerfile. An empty tag means the chart's appVersion.
image: {repository: orbitkv, tag: "", pullPolicy: IfNotPresent}
imagePullSecrets: []

# Options of the manager (docs/kv/options.md). null removes one. A change restarts the managers,
# one at a time. Certificates and token files go into each node's /etc/orbitkv.
config:
  ORBITKV_ETCD_ENDPOINTS: http://etcd:2379
  ORBITKV_CLUSTER_NAME: inference
  # Names of one or two of the chosen nodes.
  ORBITKV_CATALOG_NODES: node-a
  ORBITKV_POOL_SIZE: 30gb
  ORBITKV_SSD_CACHE_PATH: /var/cache/orbitkv
  ORBITKV_SSD_CACHE_CAPACITY: 100gb
  ORBITKV_TRANSFER_PORT: "50056"
  ORBITKV_LOG_FORMAT: json

# The nodes' primary addresses are IPv6.
ipv6: false

# The memory must exceed the pool.
resources:
  requests: {cpu: "2", memory: 32Gi}
  limits: {memory: 32Gi}
nodeSelector: {orbitkv: "true"}
tolerations:
  - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
affinity: {}
