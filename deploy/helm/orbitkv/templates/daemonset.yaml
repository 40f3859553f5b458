{{- /* deploy/kv/daemonset.yaml has the same objects with comments. A test keeps both equal. */}}
{{- $scheme := empty .Values.config.ORBITKV_HTTP_TLS_CERT | ternary "" ", scheme: HTTPS" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  {{- range $name, $value := .Values.config }}
  {{ $name }}: {{ quote $value }}
  {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: orbitkv, app.kubernetes.io/instance: {{ quote .Release.Name }}}
  updateStrategy:
    rollingUpdate: {maxUnavailable: 1}
  template:
    metadata:
      labels: {app.kubernetes.io/name: orbitkv, app.kubernetes.io/instance: {{ quote .Release.Name }}}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9091"
        checksum/config: {{ toJson .Values.config | sha256sum | quote }}
    spec:
      {{- range $name := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" }}
      {{- with get $.Values $name }}
      {{ $name }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      hostNetwork: true
      hostIPC: true
      hostPID: true
      dnsPolicy: ClusterFirstWithHostNet
      automountServiceAccountToken: false
      enableServiceLinks: false
      containers:
        - name: manager
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          envFrom:
            - configMapRef: {name: {{ quote .Release.Name }}}
          env:
            - name: ORBITKV_NODE_ID
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            - {name: ORBITKV_ADDR, value: "{{ ternary "[$(HOST_IP)]" "$(HOST_IP)" .Values.ipv6 }}:50055"}
            - {name: NVIDIA_VISIBLE_DEVICES, value: all}
          ports:
            - {name: http, containerPort: 9091}
            - {name: peers, containerPort: 50055}
            - {name: blocks, containerPort: 50056}
          resources: {{ toJson .Values.resources }}
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [IPC_LOCK]}
          startupProbe:
            httpGet: {path: /health, port: http{{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /health, port: http{{ $scheme }} }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /ready, port: http{{ $scheme }} }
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
