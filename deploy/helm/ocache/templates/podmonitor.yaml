{{- /* For the Prometheus Operator. The monitor's job is NAMESPACE/RELEASE, and `instance` is the node id. */}}
{{- $monitor := .Values.podMonitor | default dict }}
{{- if $monitor.enabled }}
{{- $labels := dict "app.kubernetes.io/name" "ocache" "app.kubernetes.io/instance" .Release.Name }}
{{- $endpoint := dict "port" "http" "path" "/metrics" }}
{{- with .Values.secrets.tls }}
{{- /* Prometheus connects to a pod's IP address, which the certificate does not name. */}}
{{- $name := printf "%s-0.%s-nodes.%s.svc" $.Release.Name $.Release.Name $.Release.Namespace }}
{{- $_ := set $endpoint "scheme" "https" }}
{{- $_ := set $endpoint "tlsConfig" (dict "serverName" $name "ca" (dict "secret" (dict "name" . "key" "ca.crt"))) }}
{{- end }}
{{- $endpoint = mergeOverwrite $endpoint ($monitor.endpoint | default dict) }}
{{- $instance := dict "action" "replace" "sourceLabels" (list "__meta_kubernetes_pod_name") "targetLabel" "instance" }}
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
