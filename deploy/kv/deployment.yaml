# vLLM pods that each run their own manager, and share blocks through etcd. They pass the Pod Security
# level "restricted". Fill in the image, which needs the orbitkv wheel, and MODEL. Whoever can write to
# etcd is a member, so first create the certificate that it requires:
#   openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=orbitkv -addext subjectAltName=DNS:vllm-etcd -out etcd.pem -keyout etcd.key
#   kubectl create secret tls vllm-etcd --cert etcd.pem --key etcd.key
apiVersion: apps/v1
kind: Deployment
metadata:
  name: vllm
spec:
  replicas: 2
  selector:
    matchLabels: {app: vllm}
  strategy: # one pod at a time, whose blocks migrate to the others; it needs no spare GPU
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  template:
    metadata:
      labels: {app: vllm}
    spec:
      terminationGracePeriodSeconds: 60 # for the engine to stop, and then 27 s for its manager
      automountServiceAccountToken: false
      enableServiceLinks: false # vLLM would take this Service's VLLM_PORT for its own variable
      securityContext:
        runAsUser: 1000
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: vllm
          image: registry.example/vllm-orbitkv
          command: [orbitkv, run, --]
          args: [vllm, serve, MODEL]
          env:
            - {name: ORBITKV_POOL_SIZE, value: 64gb} # a part of the memory below
            - {name: ORBITKV_ETCD_ENDPOINTS, value: "https://vllm-etcd:2379"}
            - {name: ORBITKV_ETCD_CA, value: /etc/orbitkv-etcd/tls.crt}
            - {name: ORBITKV_ETCD_CERT, value: /etc/orbitkv-etcd/tls.crt}
            - {name: ORBITKV_ETCD_KEY, value: /etc/orbitkv-etcd/tls.key}
            - {name: HOME, value: /home/vllm} # for downloads and caches
            - {name: USER, value: vllm} # in case the image has no account with this uid
          ports:
            - {name: http, containerPort: 8000}
            - {name: orbitkv, containerPort: 9091} # the manager's metrics
          readinessProbe: # the engine's, because it serves without its cache too
            httpGet: {path: /health, port: http}
          resources:
            limits: {nvidia.com/gpu: "1", memory: 96Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: etcd, mountPath: /etc/orbitkv-etcd, readOnly: true}
            - {name: home, mountPath: /home/vllm}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - name: etcd
          secret: {secretName: vllm-etcd}
        - name: home
          emptyDir: {}
        - name: shm
          emptyDir: {medium: Memory}
---
apiVersion: v1
kind: Service
metadata:
  name: vllm
spec:
  selector: {app: vllm}
  ports:
    - {name: http, port: 8000}
---
# One member without a disk is enough. While it is away, each pod still hits in its own pool, and the
# managers then write back what it has lost.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: vllm-etcd
spec:
  replicas: 1
  selector:
    matchLabels: {app: vllm-etcd}
  strategy: {type: Recreate} # two at once would split the cluster
  template:
    metadata:
      labels: {app: vllm-etcd}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsUser: 1000
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: etcd
          image: registry.k8s.io/etcd:3.5.21-0
          command:
            - etcd
            - --data-dir=/data/etcd
            - --auto-compaction-retention=1h
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://vllm-etcd:2379
            - --cert-file=/etc/orbitkv-etcd/tls.crt
            - --key-file=/etc/orbitkv-etcd/tls.key
            - --trusted-ca-file=/etc/orbitkv-etcd/tls.crt
            - --client-cert-auth
          readinessProbe:
            tcpSocket: {port: 2379}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: etcd, mountPath: /etc/orbitkv-etcd, readOnly: true}
            - {name: data, mountPath: /data}
      volumes:
        - name: etcd
          secret: {secretName: vllm-etcd}
        - name: data
          emptyDir: {}
---
apiVersion: v1
kind: Service
metadata:
  name: vllm-etcd
spec:
  selector: {app: vllm-etcd}
  ports:
    - {name: client, port: 2379}
