# One manager on every node labelled orbitkv=true. Set both images and the ConfigMap, then
#   kubectl apply -f deploy/kv/daemonset.yaml
# Engine pods mount the host's /run/orbitkv, run with the same uid, and for GPUs set hostIPC
# and hostPID.
apiVersion: v1
kind: ConfigMap
metadata:
  name: orbitkv
data:
  ORBITKV_ETCD_ENDPOINTS: http://etcd:2379
  ORBITKV_CLUSTER_NAME: inference
  # The managers choose the catalog nodes, and replace those that go.
  ORBITKV_CATALOG_PLACEMENT: auto
  ORBITKV_POOL_SIZE: 30gb
  ORBITKV_SSD_CACHE_PATH: /var/cache/orbitkv
  ORBITKV_SSD_CACHE_CAPACITY: 100gb
  # By default, the kubelet evicts pods when less than 15 % of the disk with its images is free.
  ORBITKV_SSD_MIN_FREE_PERCENT: "20"
  ORBITKV_TRANSFER_PORT: "50056"
  ORBITKV_LOG_FORMAT: json
  # Each node's certificate must be for the node's name.
  # ORBITKV_PEER_TLS_CERT: /etc/orbitkv/tls.crt
  # ORBITKV_PEER_TLS_KEY: /etc/orbitkv/tls.key
  # ORBITKV_PEER_TLS_CA: /etc/orbitkv/ca.crt
  # ORBITKV_HTTP_TOKEN_FILE: /etc/orbitkv/tokens
  # Where a router listens for the manager's own KV events. The vLLM connector does not need it.
  # ORBITKV_KV_EVENTS_CONNECT: llm-d-router:5557
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: orbitkv
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: orbitkv}
  updateStrategy:
    rollingUpdate: {maxUnavailable: 1}
  template:
    metadata:
      labels: {app.kubernetes.io/name: orbitkv}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9091"}
    spec:
      # NVIDIA's GPU Operator needs this from 25.10 on, unless its NRI plugin is on.
      # runtimeClassName: nvidia
      # From 26.7 on, add nvidia.com/gpu.deploy.client: "true", or the manager blocks driver upgrades.
      nodeSelector: {orbitkv: "true"}
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      hostNetwork: true
      # Covers --drain-timeout-secs and --shared-cache-flush-ms, with 30 s to spare.
      terminationGracePeriodSeconds: 60
      # For CUDA IPC.
      hostIPC: true
      hostPID: true
      dnsPolicy: ClusterFirstWithHostNet
      automountServiceAccountToken: false
      # A Service named orbitkv would otherwise add variables with the manager's prefix.
      enableServiceLinks: false
      initContainers:
        # Gives the manager's files to its user. The first argument must equal its runAsUser.
        - name: own-folders
          image: orbitkv:latest
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -ec
            - |
              uid=$0 socket=$1
              shift
              for folder; do
                [ -d "$folder" ] && [ "$(realpath "$folder")" = "$folder" ] || continue
                # A file system that maps root to another user refuses this, and works without it.
                chown -h "$uid" "$folder" || { [ "$uid" = 0 ] && continue; } || exit 1
                find "$folder" -maxdepth 1 -links 1 \( -type s -path "$socket" -o -type f \
                  \( -name orbitkv.state -o -name orbitkv.state.new -o -name 'orbitkv-*.blocks' \
                  -o -name 'orbitkv-*.index' -o -name 'drops-*' \) \) -exec chown -h "$uid" {} +
              done
          args: ["0", /run/orbitkv/manager.sock, /run/orbitkv, /var/cache/orbitkv]
          resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {memory: 64Mi}}
          securityContext:
            runAsUser: 0
            runAsNonRoot: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE]}
          volumeMounts:
            - {name: socket, mountPath: /run/orbitkv}
            - {name: ssd, mountPath: /var/cache/orbitkv}
      containers:
        - name: manager
          image: orbitkv:latest
          imagePullPolicy: IfNotPresent
          envFrom:
            - configMapRef: {name: orbitkv}
          env:
            - name: ORBITKV_NODE_ID
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            # With IPv6, write "[$(HOST_IP)]:50055".
            - {name: ORBITKV_ADDR, value: "$(HOST_IP):50055"}
            # Shows the GPUs without taking one from the engines.
            - {name: NVIDIA_VISIBLE_DEVICES, value: all}
          ports:
            - {name: http, containerPort: 9091}
            - {name: peers, containerPort: 50055}
            - {name: blocks, containerPort: 50056}
          resources:
            # CPUs: 2, and one for each 10 GB/s of copies. This is for eight GPUs at 10 GB/s each.
            requests: {cpu: "10", memory: 32Gi}
            # Beside the pool: a CUDA context for each GPU, and page tables for the engines' memory.
            limits: {memory: 40Gi}
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [IPC_LOCK]}
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 2
            # A pool of terabytes takes minutes to allocate and pin.
            failureThreshold: 600
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http}
          volumeMounts:
            - {name: socket, mountPath: /run/orbitkv}
            - {name: ssd, mountPath: /var/cache/orbitkv}
            - {name: credentials, mountPath: /etc/orbitkv, readOnly: true}
      volumes:
        - name: credentials
          hostPath: {path: /etc/orbitkv, type: DirectoryOrCreate}
        - name: socket
          hostPath: {path: /run/orbitkv, type: DirectoryOrCreate}
        - name: ssd
          hostPath: {path: /var/cache/orbitkv, type: DirectoryOrCreate}
