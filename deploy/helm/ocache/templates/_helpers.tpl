{{- define "ocache.labels" -}}
{app.kubernetes.io/name: ocache, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{- define "ocache.scheme" -}}
{{ if .Values.secrets.tls }}, scheme: HTTPS{{ end }}
{{- end }}

{{- /* The defaults are repeated, because `helm upgrade --reuse-values` does not add new ones. */}}
{{- define "ocache.ports" -}}
{{ merge dict (.Values.ports | default dict) (dict "grpc" 9000 "http" 9001 "gossip" 7000 "resp" 6379) | toJson }}
{{- end }}

{{- define "ocache.families" -}}
{{- range $name, $value := .Values.service }}
{{- if $value }}
  {{ $name }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
