{{- /* The alerts of alerts.yml, restricted to one job, so that releases do not alert on each other. */}}
{{- $values := .Values.prometheusRule | default dict }}
{{- if $values.enabled }}
{{- $labels := dict "app.kubernetes.io/name" "ocache" "app.kubernetes.io/instance" .Release.Name }}
{{- $job := "ocache" }}
{{- if (.Values.podMonitor | default dict).enabled }}
{{- $job = printf "%s/%s" .Release.Namespace .Release.Name }}
{{- end }}
{{- $matcher := printf "job=%q" ($values.job | default $job) }}
{{- $without := $values.without | default list }}
{{- $unknown := $without }}
{{- $groups := (.Files.Get "alerts.yml" | fromYaml).groups }}
{{- range $group := $groups }}
{{- $rules := list }}
{{- range $rule := $group.rules }}
{{- /* Selectors with labels, and then those without. */}}
{{- $expr := regexReplaceAll `((?:^|[^:\w])ocache_\w+)\{` $rule.expr `${1}{job="ocache", ` }}
{{- $expr = regexReplaceAll `((?:^|[^:\w])ocache_\w+)([^{\w]|$)` $expr `${1}{job="ocache"}${2}` }}
{{- $expr = replace `job="ocache"` $matcher $expr }}
{{- $_ := set $rule "expr" $expr }}
{{- $unknown = without $unknown $rule.alert }}
{{- if not (has $rule.alert $without) }}
{{- $rules = append $rules $rule }}
{{- end }}
{{- end }}
{{- $_ := set $group "rules" $rules }}
{{- end }}
{{- with $unknown }}
{{- fail (printf "prometheusRule.without: there is no alert %s" (join ", " .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge dict $labels ($values.labels | default dict) | toJson }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
