{{- /* deploy/kv/daemonset.yaml has the same objects with comments. A test keeps both equal. */}}
{{- /* Defaults are repeated here, because `helm upgrade --reuse-values` does not add new ones. */}}
{{- $ports := merge dict (.Values.ports | default dict) (dict "http" 9091 "peers" 50055) }}
{{- with .Values.config.ORBITKV_HTTP_ADDR }}
{{- $_ := set $ports "http" (splitList ":" . | last | int) }}
{{- end }}
{{- $used := list (int $ports.http) (int $ports.peers) (int (.Values.config.ORBITKV_TRANSFER_PORT | default 0)) }}
{{- if ne (len (uniq $used)) 3 }}
{{- fail "ports.http, ports.peers and config.ORBITKV_TRANSFER_PORT must differ" }}
{{- end }}
{{- include "orbitkv.checkOptions" . }}
{{- $paths := merge dict (.Values.hostPaths | default dict) (dict "socket" "/run/orbitkv" "ssd" "/var/cache/orbitkv" "credentials" "/etc/orbitkv") }}
{{- range $name, $path := $paths }}
{{- if eq (clean $path) "/" }}
{{- fail (printf "hostPaths.%s must not be the node's root folder" $name) }}
{{- end }}
{{- end }}
{{- $security := include "orbitkv.securityContext" . | fromJson }}
{{- $image := include "orbitkv.image" . | quote }}
{{- $config := include "orbitkv.config" . | fromJson }}
{{- $hostNetwork := dig "hostNetwork" true .Values.AsMap }}
{{- $ip := dict "name" "HOST_IP" "field" "status.hostIP" }}
{{- if not $hostNetwork }}
{{- $ip = dict "name" "POD_IP" "field" "status.podIP" }}
{{- end }}
{{- $given := dict }}
{{- range .Values.extraEnv }}
{{- $_ := set $given .name true }}
{{- end }}
{{- $nodes := deepCopy (.Values.nodeSelector | default dict) }}
{{- if .Values.pauseForDriverUpgrades }}
{{- $_ := set $nodes "nvidia.com/gpu.deploy.client" "true" }}
{{- end }}
{{- $scheme := empty .Values.config.ORBITKV_HTTP_TLS_CERT | ternary "" ", scheme: HTTPS" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  {{- range $name, $value := $config }}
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
      {{- $labels := dict "app.kubernetes.io/name" "orbitkv" "app.kubernetes.io/instance" .Release.Name }}
      labels: {{ merge $labels (.Values.podLabels | default dict) | toJson }}
      {{- $notes := dict "prometheus.io/scrape" "true" "prometheus.io/port" (toString $ports.http) "checksum/config" (toJson $config | sha256sum) }}
      annotations: {{ mergeOverwrite $notes (.Values.podAnnotations | default dict) | toJson }}
    spec:
      {{- range $name := list "imagePullSecrets" "tolerations" "affinity" "priorityClassName" "serviceAccountName" }}
      {{- with get $.Values $name }}
      {{ $name }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with $nodes }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with include "orbitkv.runtimeClass" . }}
      runtimeClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext: {{ toJson . }}
      {{- end }}
      hostNetwork: {{ $hostNetwork }}
      terminationGracePeriodSeconds: {{ include "orbitkv.gracePeriod" . }}
      hostIPC: {{ dig "hostIPC" true .Values.AsMap }}
      hostPID: {{ dig "hostPID" true .Values.AsMap }}
      dnsPolicy: ClusterFirstWithHostNet
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- /* Also for root, which has no capability here to use the files of an earlier runAsUser. */}}
      initContainers:
        - name: own-folders
          image: {{ $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- $socket := .Values.config.ORBITKV_BOOTSTRAP_SOCKET | default "/run/orbitkv/manager.sock" }}
          {{- $folders := list "/run/orbitkv" "/var/cache/orbitkv" }}
          {{- range append (splitList "," (.Values.config.ORBITKV_SSD_CACHE_PATH | default "")) (dir $socket) }}
          {{- if regexMatch "^/(run|var/cache)/orbitkv/" (clean (trim .)) }}
          {{- $folders = append $folders (clean (trim .)) }}
          {{- end }}
          {{- end }}
          {{- /* The host's folders may have other files, so this takes only the manager's own. */}}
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
          args: {{ concat (list (toString (int64 $security.runAsUser)) (clean $socket)) $folders | toJson }}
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
          image: {{ $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          envFrom:
            - configMapRef: {name: {{ quote .Release.Name }}}
            {{- range .Values.extraEnvFrom }}
            - {{ toJson . }}
            {{- end }}
          env:
            {{- if or (include "orbitkv.options" . | fromJson).ORBITKV_ETCD_ENDPOINTS .Values.extraEnvFrom }}
            - name: ORBITKV_NODE_ID
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            - name: {{ $ip.name }}
              valueFrom: {fieldRef: {fieldPath: {{ $ip.field }}}}
            - {name: ORBITKV_ADDR, value: "{{ printf (ternary "[$(%s)]" "$(%s)" .Values.ipv6) $ip.name }}:{{ $ports.peers }}"}
            {{- if and (not .Values.config.ORBITKV_HTTP_ADDR) (ne (int $ports.http) 9091) }}
            - {name: ORBITKV_HTTP_ADDR, value: ":{{ $ports.http }}"}
            {{- end }}
            {{- if not (dig "NVIDIA_VISIBLE_DEVICES" false $given) }}
            - {name: NVIDIA_VISIBLE_DEVICES, value: all}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: http, containerPort: {{ $ports.http }} }
            - {name: peers, containerPort: {{ $ports.peers }} }
            {{- with int .Values.config.ORBITKV_TRANSFER_PORT }}
            - {name: blocks, containerPort: {{ . }} }
            {{- end }}
          resources: {{ include "orbitkv.resources" . }}
          securityContext: {{ toJson $security }}
          startupProbe:
            httpGet: {path: /health, port: http{{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 600
          livenessProbe:
            httpGet: {path: /health, port: http{{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http{{ $scheme }} }
          volumeMounts:
            - {name: socket, mountPath: /run/orbitkv}
            - {name: ssd, mountPath: /var/cache/orbitkv}
            - {name: credentials, mountPath: /etc/orbitkv, readOnly: true}
            {{- if include "orbitkv.ownsEtcd" . }}
            - {name: etcd-credentials, mountPath: /etc/orbitkv-etcd, readOnly: true}
            {{- end }}
            {{- if .Values.hostRdmaDevices }}
            - {name: rdma, mountPath: /dev/infiniband}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: credentials
          hostPath: {path: {{ quote $paths.credentials }}, type: DirectoryOrCreate}
        - name: socket
          hostPath: {path: {{ quote $paths.socket }}, type: DirectoryOrCreate}
        - name: ssd
          hostPath: {path: {{ quote $paths.ssd }}, type: DirectoryOrCreate}
        {{- if include "orbitkv.ownsEtcd" . }}
        # With its items named, the pod waits until etcd's first pod has filled the Secret.
        - name: etcd-credentials
          secret:
            secretName: {{ .Release.Name }}-etcd
            items: [{key: etcd.pem, path: etcd.pem}, {key: etcd.key, path: etcd.key}]
            defaultMode: {{ eq (int64 $security.runAsUser) 0 | ternary 0400 0444 }}
        {{- end }}
        {{- if .Values.hostRdmaDevices }}
        - name: rdma
          hostPath: {path: /dev/infiniband, type: DirectoryOrCreate}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
