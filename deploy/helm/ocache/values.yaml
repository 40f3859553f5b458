# Build it from deploy/Dockerfile. An empty tag means the chart's appVersion.
image: {repository: ocache, tag: "", pullPolicy: IfNotPresent}
imagePullSecrets: []

# Read "Scale it" in README.md before you lower it.
# Nodes serve only with a majority: 3 survive the crash of any one, and 2 only that of the second.
replicas: 3
# Copies of each value. With 2, a crash of one node loses nothing.
replicationFactor: 1

# The volume of each node. Kubernetes does not let an upgrade change it.
storage: {size: 20Gi, className: ""}
# Below the volume's size, since the file system needs some of it.
maxDiskUsage: 18GiB
maxValueSize: 1GiB

ports: {grpc: 9000, http: 9001, gossip: 7000, resp: 6379}
# Of both Services, such as {ipFamilyPolicy: PreferDualStack, ipFamilies: [IPv6, IPv4]}. Without
# them they have the cluster's first family.
service: {ipFamilyPolicy: "", ipFamilies: []}

# The Redis protocol.
resp: {enabled: false}

# The chart fails without secrets.tokens. With false, it installs a cache that every pod in the Kubernetes cluster
# can read and write, unless you protect it in another way.
requireTokens: true
# Names of existing Secrets.
secrets:
  # Key "tokens": bearer tokens.
  tokens: ""
  # Keys "tls.crt", "tls.key" and "ca.crt". The certificate is for the Service's name and for
  # *.RELEASE-nodes.NAMESPACE.svc.
  tls: ""
  # Key "keys": gossip keys.
  gossip: ""

# Further flags, such as -ttl=24h.
extraArgs: []

# A quarter of the memory limit holds values.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 4Gi}
# Above the sum of 30 s for the preStop hook, -handoff-timeout, -drain-timeout and the time of a checkpoint.
terminationGracePeriodSeconds: 90
networkPolicy: {enabled: true}
nodeSelector: {}
tolerations: []
affinity: {}
runtimeClassName: ""
priorityClassName: ""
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
  # The job that scrapes this release. "" is the PodMonitor's, or without one "ocache".
  job: ""
  # Names of alerts to leave out.
  without: []
# Their fields replace those that the chart sets for the pod and the container.
podSecurityContext: {}
securityContext: {}
# As in a pod's specification.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
