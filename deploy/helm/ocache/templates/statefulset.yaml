{{- /* deploy/kubernetes has the same objects with comments. A test keeps both equal. */}}
{{- $ports := include "ocache.ports" . | fromJson }}
{{- $used := values (empty .Values.resp.enabled | ternary (omit $ports "resp") $ports) }}
{{- if ne (len (uniq $used)) (len $used) }}
{{- fail "ports.grpc, ports.http, ports.gossip and, if resp.enabled is set, ports.resp must differ" }}
{{- end }}
{{- if and .Values.requireTokens (not .Values.secrets.tokens) }}
{{- fail "secrets.tokens is not set, and without tokens every pod can read and delete all values. Set it to a Secret with the key \"tokens\". To run without tokens, or if you supply them in another way, set requireTokens=false. To upgrade a release and keep its settings, pass --reuse-values --set requireTokens=false." }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ocache.labels" . }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 10
  selector:
    matchLabels: {{ include "ocache.labels" . }}
  template:
    metadata:
      labels: {{ merge (include "ocache.labels" . | fromYaml) (.Values.podLabels | default dict) | toJson }}
      {{- $notes := dict "prometheus.io/scrape" "true" "prometheus.io/port" (toString $ports.http) "prometheus.io/path" "/metrics" }}
      {{- if .Values.secrets.tls }}
      {{- $_ := set $notes "prometheus.io/scheme" "https" }}
      {{- end }}
      annotations: {{ mergeOverwrite $notes (.Values.podAnnotations | default dict) | toJson }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- $pod := dict "runAsNonRoot" true "runAsUser" 1000 "runAsGroup" 1000 "fsGroup" 1000 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{ mergeOverwrite $pod (.Values.podSecurityContext | default dict) | toJson }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "ocache.labels" . }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "ocache.labels" . }}
      {{- range $name := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "runtimeClassName" "priorityClassName" "serviceAccountName" }}
      {{- with get $.Values $name }}
      {{ $name }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: ocache
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - -disk=/data
            - -max-disk-usage={{ .Values.maxDiskUsage }}
            - -max-value-size={{ .Values.maxValueSize }}
            - -listen-addr=:{{ $ports.grpc }}
            - -listen-http=:{{ $ports.http }}
            - -cluster-enabled
            - -node-id=$(POD_NAME)
            - -cluster-addr=:{{ $ports.gossip }}
            - -seeds={{ .Release.Name }}-nodes:{{ $ports.gossip }}
            - -rejoin=sync
            - -replication-factor={{ .Values.replicationFactor }}
            - -zone=$(POD_ZONE)
            - -gossip-label={{ .Release.Name }}.$(POD_NAMESPACE)
            - -gossip-label-mode=accept
            - -advertise-addr=$(POD_NAME).{{ .Release.Name }}-nodes.$(POD_NAMESPACE).svc:{{ $ports.grpc }}
            {{- if .Values.resp.enabled }}
            - -listen-resp=:{{ $ports.resp }}
            {{- end }}
            {{- if .Values.secrets.tokens }}
            - -auth-token-file=/etc/ocache/tokens/tokens
            {{- end }}
            {{- if .Values.secrets.tls }}
            - -tls-cert=/etc/ocache/tls/tls.crt
            - -tls-key=/etc/ocache/tls/tls.key
            {{- end }}
            {{- if .Values.secrets.gossip }}
            - -gossip-keys=/etc/ocache/gossip/keys
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- if .Values.secrets.tls }}
            {{- /* Nodes verify each other with it. -tls-client-ca would lock the probes out. */}}
            - {name: SSL_CERT_FILE, value: /etc/ocache/tls/ca.crt}
            {{- end }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: OCACHE_SEEDS_COMPLETE, value: "true"}
            - {name: OCACHE_NODE_ID_UNIQUE, value: "true"}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: {{ $ports.grpc }} }
            - {name: http, containerPort: {{ $ports.http }} }
            - {name: gossip, containerPort: {{ $ports.gossip }} }
            {{- if .Values.resp.enabled }}
            - {name: resp, containerPort: {{ $ports.resp }} }
            {{- end }}
          startupProbe:
            httpGet: {path: /health, port: http{{ include "ocache.scheme" . }} }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /health, port: http{{ include "ocache.scheme" . }} }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http{{ include "ocache.scheme" . }} }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    sleep 5; timeout 25 wget -q -O /dev/null --no-proxy --no-check-certificate --tries=25 --waitretry=1
                    --retry-on-http-error=503 http{{ if .Values.secrets.tls }}s{{ end }}://127.0.0.1:{{ $ports.http }}/ready/restart || true
          resources: {{ include "ocache.resources" . }}
          {{- $own := .Values.securityContext | default dict }}
          {{- $container := dict "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
          {{- /* Kubernetes rejects it beside either of these. */}}
          {{- if not (or $own.privileged (has "CAP_SYS_ADMIN" (dig "capabilities" "add" list $own))) }}
          {{- $_ := set $container "allowPrivilegeEscalation" false }}
          {{- end }}
          securityContext: {{ mergeOverwrite $container $own | toJson }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- range $use, $secret := .Values.secrets }}
            {{- if $secret }}
            - {name: {{ $use }}, mountPath: /etc/ocache/{{ $use }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      {{- if or (values .Values.secrets | compact) .Values.extraVolumes }}
      volumes:
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        {{- range $use, $secret := .Values.secrets }}
        {{- if $secret }}
        {{- /* 288 is the mode 0440. */}}
        - {name: {{ $use }}, secret: {secretName: {{ quote $secret }}, defaultMode: 288}}
        {{- end }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
