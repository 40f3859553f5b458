{{- /* One member without a volume: after a loss of its data, the managers register again and
write their drops back. */}}
{{- if include "orbitkv.ownsEtcd" . }}
{{- $etcd := .Values.etcd }}
{{- $labels := dict "app.kubernetes.io/name" "orbitkv-etcd" "app.kubernetes.io/instance" .Release.Name }}
{{- $account := .Values.serviceAccountName | default (printf "%s-etcd" .Release.Name) }}
{{- /* A restart empties etcd, so an upgrade keeps the images of a pod that works. Raise the revision
when the manager's image has another etcd, or etcd_credentials.py needs a newer image. */}}
{{- $revision := "1" }}
{{- $image := include "orbitkv.image" . }}
{{- $live := (lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-etcd" .Release.Name)) | default dict }}
{{- if and (dig "status" "availableReplicas" 0 $live) (eq (dig "metadata" "annotations" "orbitkv/etcd-revision" "1" $live) $revision) }}
{{- range $live.spec.template.spec.initContainers }}
{{- if hasPrefix (printf "%s:" $.Values.image.repository) .image }}
{{- $image = .image }}
{{- end }}
{{- end }}
{{- end }}
{{- with $etcd.imageTag }}
{{- $image = printf "%s:%s" $.Values.image.repository . }}
{{- end }}
# etcd's first pod fills it. A key that Helm made would change with every `helm template`.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-etcd
---
{{- if not .Values.serviceAccountName }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
automountServiceAccountToken: false
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-etcd
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ .Release.Name }}-etcd], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-etcd
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-etcd}
subjects:
  - {kind: ServiceAccount, name: {{ quote $account }}, namespace: {{ quote .Release.Namespace }} }
---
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
  annotations: {orbitkv/etcd-revision: {{ quote $revision }} }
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
      {{- range $name := list "imagePullSecrets" "priorityClassName" }}
      {{- with get $.Values $name }}
      {{ $name }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      serviceAccountName: {{ quote $account }}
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
      initContainers:
        - name: credentials
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python3, -c, {{ .Files.Get "etcd_credentials.py" | toJson }}]
          args: [{{ quote .Release.Namespace }}, {{ .Release.Name }}-etcd]
          workingDir: /credentials
          resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {memory: 64Mi}}
          securityContext: &unprivileged
            runAsUser: 65534
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: credentials, mountPath: /credentials}
            - {name: api, mountPath: /api, readOnly: true}
      containers:
        - name: etcd
          image: {{ $etcd.image | default $image | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - etcd
            - --data-dir=/data/etcd
            - --listen-client-urls=https://0.0.0.0:2379
            - --cert-file=/credentials/etcd.pem
            - --key-file=/credentials/etcd.key
            - --trusted-ca-file=/credentials/etcd.pem
            - --client-cert-auth
            # It serves only /health and /metrics.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls={{ include "orbitkv.etcdUrl" . }}
            - --auto-compaction-retention=1h
          env:
            # Without it, etcd 3.4 does not start on arm64.
            - {name: ETCD_UNSUPPORTED_ARCH, value: arm64}
          ports:
            - {name: client, containerPort: 2379}
            - {name: health, containerPort: 2381}
          resources: {{ $etcd.resources | default (dict "requests" (dict "cpu" "100m" "memory" "256Mi")) | toJson }}
          securityContext: *unprivileged
          readinessProbe:
            httpGet: {path: /health, port: health}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health, port: health}
            timeoutSeconds: 5
            failureThreshold: 12
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: credentials, mountPath: /credentials, readOnly: true}
      volumes:
        - {name: data, emptyDir: {} }
        - {name: credentials, emptyDir: {medium: Memory} }
        # Only the init container may call the Kubernetes API.
        - name: api
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
{{- end }}
