{{- define "ocache.labels" -}}
{app.kubernetes.io/name: ocache, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{- define "ocache.scheme" -}}
{{ if .Values.secrets.tls }}, scheme: HTTPS{{ end }}
{{- end }}
