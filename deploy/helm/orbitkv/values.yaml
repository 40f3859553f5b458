# Build it from deploy/kv/Dockerfile. An empty tag means the chart's appVersion.
image: {repository: orbitkv, tag: "", pullPolicy: IfNotPresent}
imagePullSecrets: []

# Options of the manager (docs/reference/kv/options.md). null removes one. A change restarts the managers,
# one at a time. Certificates and token files go into each node's /etc/orbitkv, which runAsUser must be
# able to read. On the command line, pass numbers with --set-string.
config:
  # Without it, the release brings its own etcd.
  # ORBITKV_ETCD_ENDPOINTS: https://etcd.example:2379
  ORBITKV_CLUSTER_NAME: inference
  # The managers choose the catalog nodes, and replace those that go.
  ORBITKV_CATALOG_PLACEMENT: auto
  # The requests and limits for memory follow it.
  ORBITKV_POOL_SIZE: 30gb
  ORBITKV_SSD_CACHE_PATH: /var/cache/orbitkv
  ORBITKV_SSD_CACHE_CAPACITY: 100gb
  # By default, the kubelet evicts pods when less than 15 % of the disk with its images is free.
  # Set "0" for a dedicated disk.
  ORBITKV_SSD_MIN_FREE_PERCENT: "20"
  ORBITKV_TRANSFER_PORT: "50056"
  ORBITKV_LOG_FORMAT: json
  # With "all", a manager exits unless it can use every GPU. Set "none" on nodes without GPUs.
  # ORBITKV_DEVICES: all
  # An object cache in which the blocks outlive these nodes (docs/reference/kv/tiers.md).
  # ORBITKV_SHARED_CACHE: ocache:9000
  # ORBITKV_SHARED_CACHE_TLS_CA: /etc/orbitkv/ocache-ca.pem
  # ORBITKV_SHARED_CACHE_TOKEN_FILE: /etc/orbitkv/ocache-token

# An etcd for this release, in place of ORBITKV_ETCD_ENDPOINTS: one pod without a volume. It needs a
# client certificate, which its first pod makes and keeps in the Secret RELEASE-etcd.
# - While the pod is replaced, each host caches only locally, and a manual catalog placement is lost.
# - Whoever can read the Secret can join the cluster, including every pod of serviceAccountName.
# - The certificate is valid for 100 years. To replace it, remove the Secret's data and delete the pod.
# - The chart declares the Secret without data, so upgrades, `helm template` and Argo CD keep it.
#   `helm upgrade --force` and Argo CD's Replace=true empty it; then delete the pod.
# Without any etcd, drops are recorded in hostPaths.socket, which by default does not outlast a reboot.
etcd:
  # "auto" is true unless ORBITKV_ETCD_ENDPOINTS is set. With false and no endpoints, nodes share nothing.
  # With extraEnvFrom, set false if that has the endpoints, and otherwise true.
  enabled: auto
  # The tag of the managers' image that etcd's pod uses. If empty, `helm upgrade` keeps the tag of a
  # running pod, so that etcd is not restarted; keep that image in the registry. `helm template` and
  # Argo CD cannot see the pod, so set it there.
  imageTag: ""
  # If empty, these two are the managers'.
  image: ""
  nodeSelector: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# The uid of the engines, such as 2000 for llm-d's image. An init container gives
# the folders for the socket and the SSD to it, with the manager's own files. It follows no link, and
# also runs for uid 0, so that a change can be rolled back.
runAsUser: 0
hostPaths: {socket: /run/orbitkv, ssd: /var/cache/orbitkv, credentials: /etc/orbitkv}

# The runtime that shows the GPUs to the manager. "" is the nodes' default. With "auto", an
# installation takes "nvidia" if the cluster has NVIDIA's GPU Operator, and an upgrade keeps the
# class that it finds. Both do so only if that class exists, which takes the right to get
# RuntimeClasses. GPU Operator 25.10 and later need "nvidia", unless the NRI plugin is enabled. Name it
# to add it in an upgrade, or with `helm template` or Argo CD.
runtimeClassName: ""
# Lets the GPU Operator, from 26.7 on, stop the manager while it changes the driver or MIG. Only
# nodes with GPUs are then chosen. Without this, remove the node's label meanwhile, because the
# manager keeps every GPU open.
pauseForDriverUpgrades: false
# Mounts /dev/infiniband, which needs a privileged container. If the cluster has a device plugin
# for RDMA, ask for its resource in `resources` instead. With a uid other than 0, the container runtime
# must also lift the locked-memory limit.
hostRdmaDevices: false

# Without the host's network, peers use the pods' addresses.
hostNetwork: true
# For CUDA IPC. Engines that use only host memory need neither. With GPUs, keep them unless
# `orbitkv gpu-check` passes in an engine's pod without them.
hostIPC: true
hostPID: true

# With hostNetwork, these are the nodes' own ports. The third port is ORBITKV_TRANSFER_PORT.
# Calico also uses 9091. Linux may take 50055 and 50056 as ephemeral ports, so add them to
# net.ipv4.ip_local_reserved_ports, or choose ports below 32768.
ports: {http: 9091, peers: 50055}
# The nodes' primary addresses are IPv6.
ipv6: false

# Memory: "auto" requests the pool and 2Gi. Its limit is the pool, 10Gi, and 2 % of what the pool has
# above 30gb (docs/reference/kv/capacity.md). A request below the pool counts as "auto".
# A pool size such as 75% is a share of the limit, which must then be a size. Set both if the pool
# size comes from extraEnvFrom or valueFrom, which Helm cannot read.
# CPUs: 2, and one for each 10 GB/s of copies. This is for eight GPUs at
# 10 GB/s each. Without a CPU limit, bursts use idle cores.
resources:
  requests: {cpu: "10", memory: auto}
  limits: {memory: auto}
nodeSelector: {orbitkv: "true"}
tolerations:
  - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
affinity: {}
priorityClassName: ""
# null follows ORBITKV_DRAIN_TIMEOUT_SECS and ORBITKV_SHARED_CACHE_FLUSH_MS, with 35 s to spare, which
# makes 60 s by default. Set it if those come from extraEnvFrom or valueFrom, which Helm cannot read.
terminationGracePeriodSeconds: null
serviceAccountName: ""
podLabels: {}
podAnnotations: {}
# For the Prometheus Operator. `labels` must match the selectors of your Prometheus, such as {release: prometheus}.
podMonitor:
  enabled: false
  labels: {}
  # Further fields of the endpoint, such as interval, authorization and tlsConfig.
  endpoint: {}
prometheusRule:
  enabled: false
  labels: {}
  # The job that scrapes this release. "" is the PodMonitor's, or without one "orbitkv".
  job: ""
  # Names of alerts to leave out.
  without: []
  # The SSDs' rated endurance, for OrbitkvSsdWear.
  driveWritesPerDay: 1
# Their fields replace those that the chart sets for the pod and the container.
podSecurityContext: {}
securityContext: {}
# As in a pod's specification.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
