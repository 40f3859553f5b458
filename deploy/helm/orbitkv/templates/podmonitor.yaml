{{- /* For the Prometheus Operator. The monitor's job is NAMESPACE/RELEASE, and `instance` is the node id. */}}
{{- $monitor := .Values.podMonitor | default dict }}
{{- if $monitor.enabled }}
{{- $labels := dict "app.kubernetes.io/name" "orbitkv" "app.kubernetes.io/instance" .Release.Name }}
{{- $endpoint := dict "port" "http" "path" "/metrics" }}
{{- if .Values.config.ORBITKV_HTTP_TLS_CERT }}
{{- $_ := set $endpoint "scheme" "https" }}
{{- end }}
{{- $endpoint = mergeOverwrite $endpoint ($monitor.endpoint | default dict) }}
{{- $instance := dict "action" "replace" "sourceLabels" (list "__meta_kubernetes_pod_node_name") "targetLabel" "instance" }}
{{- $_ := set $endpoint "relabelings" (prepend ($endpoint.relabelings | default list) $instance) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge dict $labels ($monitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels: {{ toJson $labels }}
  podMetricsEndpoints:
    - {{ toJson $endpoint }}
{{- end }}
