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

{{- /* Bytes of (list SIZE BASE), or 0. "1G" is BASE^3: 1000 for Kubernetes, 1024 for our options. */}}
{{- define "ocache.bytes" -}}
{{- $size := first . | toString | lower | nospace }}
{{- $unit := regexFind "[kmgtp]i?b?$" $size }}
{{- $bytes := trimSuffix $unit $size | trimSuffix "b" | float64 }}
{{- range until (get (dict "k" 1 "m" 2 "g" 3 "t" 4 "p" 5) (trunc 1 $unit) | int) }}
{{- $bytes = mulf $bytes (contains "i" $unit | ternary 1024 (last $)) }}
{{- end }}
{{- int64 $bytes }}
{{- end }}

{{- /* Kubernetes rejects a request above the limit, so a lower limit also lowers the request. */}}
{{- define "ocache.resources" -}}
{{- $all := deepCopy (.Values.resources | default dict) }}
{{- $limit := get ($all.limits | default dict) "memory" }}
{{- $request := get ($all.requests | default dict) "memory" }}
{{- $allowed := include "ocache.bytes" (list $limit 1000) | int64 }}
{{- if and $allowed (gt (include "ocache.bytes" (list $request 1000) | int64) $allowed) }}
{{- $_ := set $all.requests "memory" $limit }}
{{- end }}
{{- toJson $all }}
{{- end }}
