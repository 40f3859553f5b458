# A cluster of three nodes; deploy/helm/ocache/README.md says how to operate it.
# It needs the Secret ocache-tokens. To let every pod use the cache instead, delete the three lines marked "tokens".
#
# Where nodes find each other: one address for each pod, also of those that are not ready yet, since they are JOINING.
apiVersion: v1
kind: Service
metadata:
  name: ocache-nodes
  labels: {app.kubernetes.io/name: ocache}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: ocache}
  ports:
    - {name: grpc, port: 9000, targetPort: grpc}
    - {name: http, port: 9001, targetPort: http}
    - {name: gossip, port: 7000, targetPort: gossip}
---
# Where clients that know nothing of the ring go: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: ocache
  labels: {app.kubernetes.io/name: ocache}
spec:
  selector: {app.kubernetes.io/name: ocache}
  ports:
    - {name: grpc, port: 9000, targetPort: grpc, appProtocol: kubernetes.io/h2c}
    - {name: http, port: 9001, targetPort: http}
---
# Evict one node at a time, so that the others can take over its keys. A pod that is not ready blocks no drain.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ocache
  labels: {app.kubernetes.io/name: ocache}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: ocache}
---
# Only nodes speak to the gossip port. Works where the network plugin knows policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ocache
  labels: {app.kubernetes.io/name: ocache}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: ocache}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: ocache}
      ports:
        - {protocol: TCP, port: gossip}
    - ports:
        - {protocol: TCP, port: grpc}
        - {protocol: TCP, port: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ocache
  labels: {app.kubernetes.io/name: ocache}
spec:
  serviceName: ocache-nodes
  replicas: 3
  # All start together, because a node is ready only with a majority.
  podManagementPolicy: Parallel
  # Updates go one by one, each once the one before is ready. A pod with a new disk is ready once it has its copies.
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: ocache}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ocache}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9001"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      # The Service would otherwise add variables with the prefix of our options.
      enableServiceLinks: false
      # preStop, -handoff-timeout, -drain-timeout, leaving the gossip, the checkpoint.
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: ocache}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: ocache}
      containers:
        - name: ocache
          image: ocache
          args:
            - -disk=/data
            # Below the volume's size: the file system wants some of it.
            - -max-disk-usage=18GiB
            - -max-value-size=1GiB
            - -listen-addr=:9000
            - -listen-http=:9001
            - -cluster-enabled
            - -node-id=$(POD_NAME)
            - -cluster-addr=:7000
            - -seeds=ocache-nodes:7000
            - -rejoin=sync
            # With 2, a crash of one node loses nothing.
            - -replication-factor=1
            - -zone=$(POD_ZONE)
            # Keeps clusters apart. With "accept", nodes without a label can be upgraded one by one.
            - -gossip-label=ocache.$(POD_NAMESPACE)
            - -gossip-label-mode=accept
            # A name that stays when the pod comes back with another address.
            - -advertise-addr=$(POD_NAME).ocache-nodes.$(POD_NAMESPACE).svc:9000
            - -auth-token-file=/etc/ocache/tokens/tokens # tokens
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Empty, which means no zone, unless Kubernetes copies the node's topology labels to its pods.
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # No pod starts a cluster of its own while DNS lags behind.
            - {name: OCACHE_SEEDS_COMPLETE, value: "true"}
            # Never force-delete a pod whose host may still be running: reads could then be stale.
            - {name: OCACHE_NODE_ID_UNIQUE, value: "true"}
          ports:
            - {name: grpc, containerPort: 9000}
            - {name: http, containerPort: 9001}
            - {name: gossip, containerPort: 7000}
          # The HTTP port answers /health from the first second, while data is still loaded: two minutes are for
          # slow volumes. Liveness must not ask /ready: a node that loads much, or is alone, is not to be killed for it.
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # This probe gates rollouts too, so it is not /ready/traffic.
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2
          lifecycle:
            preStop:
              # Wait until the Service sends nobody here, and then for up to 25 s until the other nodes have all their copies.
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    sleep 5; timeout 25 wget -q -O /dev/null --no-proxy --no-check-certificate --tries=25 --waitretry=1
                    --retry-on-http-error=503 http://127.0.0.1:9001/ready/restart || true
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 4Gi} # a quarter of it holds values: -memory
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tokens, mountPath: /etc/ocache/tokens, readOnly: true} # tokens
      # 288 is the mode 0440.
      volumes: [{name: tokens, secret: {secretName: ocache-tokens, defaultMode: 288}}] # tokens
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
