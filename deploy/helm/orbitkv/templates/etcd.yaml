{{- /* One member without a volume: after a loss of its data, the managers register again. */}}
{{- if dig "etcd" "enabled" false .Values.AsMap }}
{{- $etcd := .Values.etcd }}
{{- $labels := dict "app.kubernetes.io/name" "orbitkv-etcd" "app.kubernetes.io/instance" .Release.Name }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-etcd
spec:
  selector: {{ toJson $labels }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: apps/v1
# Unlike a StatefulSet, it replaces the pod of a dead node.
kind: Deployment
metadata:
  name: {{ .Release.Name }}-etcd
spec:
  # Two pods would split the managers into two clusters.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      {{- range $name := list "imagePullSecrets" "priorityClassName" "serviceAccountName" }}
      {{- with get $.Values $name }}
      {{ $name }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      # It may run where the managers do, but must soon leave a dead node.
      tolerations:
        {{- range list "unreachable" "not-ready" }}
        - {key: node.kubernetes.io/{{ . }}, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        {{- end }}
        {{- range .Values.tolerations }}
        {{- if .key }}
        - {{ toJson . }}
        {{- else }}
        - {operator: Exists, effect: NoSchedule}
        {{- end }}
        {{- end }}
      {{- with $etcd.nodeSelector | default .Values.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      # It has nothing to save, and a deleted pod should not serve beside its successor.
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      # A Service named etcd would otherwise add variables with etcd's prefix.
      enableServiceLinks: false
      containers:
        - name: etcd
          image: {{ $etcd.image | default (include "orbitkv.image" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - etcd
            - --data-dir=/data/etcd
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls={{ include "orbitkv.etcdUrl" . }}
            - --auto-compaction-retention=1h
          env:
            # Without it, etcd 3.4 does not start on arm64.
            - {name: ETCD_UNSUPPORTED_ARCH, value: arm64}
          ports:
            - {name: client, containerPort: 2379}
          resources: {{ $etcd.resources | default (dict "requests" (dict "cpu" "100m" "memory" "256Mi")) | toJson }}
          securityContext:
            runAsUser: 65534
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          readinessProbe:
            httpGet: {path: /health, port: client}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health, port: client}
            timeoutSeconds: 5
            failureThreshold: 12
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - {name: data, emptyDir: {} }
{{- end }}
