# A vLLM pod beside the chart's managers. Fill in the image, which needs the orbitkv wheel, and MODEL.
# It runs as a user other than root, as KServe requires. If your platform assigns another uid, set the
# same one in the chart. Once the pod logs `OrbitKV blocks have`, `orbitkv status` counts it.
apiVersion: v1
kind: Pod
metadata:
  name: vllm
spec:
  nodeSelector: {orbitkv: "true"}
  hostIPC: true # this and hostPID are for CUDA IPC
  hostPID: true
  enableServiceLinks: false
  containers:
    - name: vllm
      image: registry.example/vllm-orbitkv
      command: [vllm, serve, MODEL, --kv-transfer-config]
      args:
        - >-
          {"kv_connector": "OrbitKVConnector", "kv_connector_module_path": "orbitkv.vllm", "kv_role": "kv_both"}
      securityContext:
        runAsUser: 1000 # the same as the chart's runAsUser
        runAsNonRoot: true
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      env:
        - {name: HOME, value: /home/vllm} # for downloads and caches
        - {name: USER, value: vllm} # in case the image has no account with this uid
      resources:
        limits: {nvidia.com/gpu: "1"}
      volumeMounts:
        - {name: socket, mountPath: /run/orbitkv}
        - {name: home, mountPath: /home/vllm}
  volumes:
    - name: home
      emptyDir: {}
    - name: socket # the directory, because a restarted manager makes a new socket
      hostPath: {path: /run/orbitkv, type: DirectoryOrCreate}
