{{- define "orbitkv.etcdUrl" -}}
https://{{ .Release.Name }}-etcd.{{ .Release.Namespace }}.svc:2379
{{- end }}

{{- /* The endpoints that the values name. A release that has used the default of older charts
keeps it. */}}
{{- define "orbitkv.namedEtcd" -}}
{{- $named := .Values.config.ORBITKV_ETCD_ENDPOINTS | default "" }}
{{- if and .Release.IsUpgrade (not (hasKey .Values.config "ORBITKV_ETCD_ENDPOINTS")) }}
{{- $used := lookup "v1" "ConfigMap" .Release.Namespace .Release.Name | dig "data" "ORBITKV_ETCD_ENDPOINTS" "" }}
{{- if eq $used "http://etcd:2379" }}
{{- $named = $used }}
{{- end }}
{{- end }}
{{- $named }}
{{- end }}

{{- /* "true" if the release has its own etcd, and otherwise empty. */}}
{{- define "orbitkv.ownsEtcd" -}}
{{- $enabled := dig "etcd" "enabled" "auto" .Values.AsMap | toString }}
{{- $named := include "orbitkv.namedEtcd" . }}
{{- $inEnv := false }}
{{- range .Values.extraEnv }}
{{- $inEnv = or $inEnv (eq .name "ORBITKV_ETCD_ENDPOINTS") }}
{{- end }}
{{- if eq $enabled "true" }}
{{- if $inEnv }}
{{- fail "set either etcd.enabled or ORBITKV_ETCD_ENDPOINTS in extraEnv, not both" }}
{{- end }}
{{- /* `helm upgrade --reuse-values` brings the default of older charts. */}}
{{- if not (has $named (list "" "http://etcd:2379")) }}
{{- fail "set either etcd.enabled or config.ORBITKV_ETCD_ENDPOINTS, not both" }}
{{- end }}
{{- print "true" }}
{{- else if and (eq $enabled "auto") (not $named) (not $inEnv) }}
{{- if .Values.extraEnvFrom }}
{{- fail "Helm cannot read extraEnvFrom: set etcd.enabled to false if that has ORBITKV_ETCD_ENDPOINTS, and otherwise to true" }}
{{- end }}
{{- print "true" }}
{{- end }}
{{- end }}

{{- /* The data of the ConfigMap. */}}
{{- define "orbitkv.config" -}}
{{- $config := dict "ORBITKV_POOL_SIZE" "30gb" }}
{{- range $name, $value := .Values.config }}
{{- if kindIs "string" $value }}
{{- $_ := set $config $name $value }}
{{- end }}
{{- end }}
{{- $_ := set $config "ORBITKV_POOL_SIZE" ($config.ORBITKV_POOL_SIZE | default "30gb") }}
{{- with include "orbitkv.namedEtcd" . }}
{{- $_ := set $config "ORBITKV_ETCD_ENDPOINTS" . }}
{{- end }}
{{- if include "orbitkv.ownsEtcd" . }}
{{- $_ := set $config "ORBITKV_ETCD_ENDPOINTS" (include "orbitkv.etcdUrl" .) }}
{{- $_ := set $config "ORBITKV_ETCD_CA" "/etc/orbitkv-etcd/etcd.pem" }}
{{- $_ := set $config "ORBITKV_ETCD_CERT" "/etc/orbitkv-etcd/etcd.pem" }}
{{- $_ := set $config "ORBITKV_ETCD_KEY" "/etc/orbitkv-etcd/etcd.key" }}
{{- end }}
{{- $hasSsd := or $config.ORBITKV_SSD_CACHE_PATH .Values.extraEnvFrom }}
{{- range .Values.extraEnv }}
{{- $hasSsd = or $hasSsd (eq .name "ORBITKV_SSD_CACHE_PATH") }}
{{- end }}
{{- /* values.yaml sets these, and the manager refuses a capacity without a path. */}}
{{- if not $hasSsd }}
{{- $config = omit $config "ORBITKV_SSD_CACHE_CAPACITY" "ORBITKV_SSD_MIN_FREE_PERCENT" }}
{{- end }}
{{- toJson $config }}
{{- end }}

{{- /* The manager's options, as far as Helm can read them. One from valueFrom is "unknown". */}}
{{- define "orbitkv.options" -}}
{{- $options := include "orbitkv.config" . | fromJson }}
{{- range .Values.extraEnv }}
{{- $_ := set $options .name (.value | default "unknown") }}
{{- end }}
{{- toJson $options }}
{{- end }}

{{- /* With each of these, the manager would exit at once. */}}
{{- define "orbitkv.checkOptions" -}}
{{- $options := include "orbitkv.options" . | fromJson }}
{{- $known := .Files.Get "options.yaml" | fromYaml }}
{{- range $name, $value := include "orbitkv.config" . | fromJson }}
{{- if not (hasKey $known $name) }}
{{- fail (printf "config.%s is no option of the manager (docs/reference/kv/options.md); other variables belong in extraEnv" $name) }}
{{- end }}
{{- $words := get $known $name }}
{{- if and $value $words (not (has (lower (trim $value)) (splitList "|" $words))) }}
{{- fail (printf "config.%s (%s) must be one of %s" $name $value $words) }}
{{- end }}
{{- end }}
{{- $needs := list
  (list "SSD_(CACHE_CAPACITY|WRITE_.*|BACKEND|PREFETCH_.*|READ_.*)" "SSD_CACHE_PATH")
  (list "SHARED_CACHE_.*" "SHARED_CACHE")
  (list "CATALOG_NODES|PEER_TLS_CERT|ADVERTISE_ADDR" "ETCD_ENDPOINTS")
  (list "PEER_TLS_.*" "PEER_TLS_CERT") (list "PEER_TLS_.*" "PEER_TLS_KEY") (list "PEER_TLS_.*" "PEER_TLS_CA")
  (list "HTTP_TLS_KEY" "HTTP_TLS_CERT") (list "HTTP_TLS_CERT" "HTTP_TLS_KEY")
  (list "ETCD_KEY" "ETCD_CERT") (list "ETCD_CERT" "ETCD_KEY")
  (list "ETCD_USER" "ETCD_PASSWORD_FILE") (list "ETCD_PASSWORD_FILE" "ETCD_USER")
  (list "SHARED_CACHE_TLS_KEY" "SHARED_CACHE_TLS_CERT") (list "SHARED_CACHE_TLS_CERT" "SHARED_CACHE_TLS_KEY") }}
{{- if $options.ORBITKV_ETCD_ENDPOINTS }}
{{- $needs = append $needs (list "TENANT" "PEER_TLS_CERT") }}
{{- if eq (toString $options.ORBITKV_CATALOG_PLACEMENT) "fixed" }}
{{- $needs = append $needs (list "CATALOG_PLACEMENT" "CATALOG_NODES") }}
{{- end }}
{{- end }}
{{- range $name, $value := $options }}
{{- range $needs }}
{{- if and $value (not $.Values.extraEnvFrom) (regexMatch (printf "^ORBITKV_(%s)$" (first .)) $name) (not (get $options (print "ORBITKV_" (last .)))) }}
{{- fail (printf "config.%s needs config.ORBITKV_%s" $name (last .)) }}
{{- end }}
{{- end }}
{{- end }}
{{- with $options.ORBITKV_SSD_CACHE_CAPACITY }}
{{- if and (ne . "unknown") (lt (include "orbitkv.bytes" (list . 1024) | int64) 1048576) }}
{{- fail (printf "config.ORBITKV_SSD_CACHE_CAPACITY (%s) must be a size from 1mb, such as 100gb" .) }}
{{- end }}
{{- end }}
{{- $mounts := list "/run/orbitkv" "/var/cache/orbitkv" "/dev/shm" }}
{{- range .Values.extraVolumeMounts }}
{{- $mounts = append $mounts (clean .mountPath) }}
{{- end }}
{{- range $path := splitList "," ($options.ORBITKV_SSD_CACHE_PATH | default "") | compact }}
{{- $writable := or (eq $path "unknown") (not (include "orbitkv.securityContext" $ | fromJson).readOnlyRootFilesystem) }}
{{- range $mounts }}
{{- $writable = or $writable (hasPrefix (print . "/") (print (clean (trim $path)) "/")) }}
{{- end }}
{{- if not $writable }}
{{- fail (printf "config.ORBITKV_SSD_CACHE_PATH (%s) is a path in the container, and on no volume; put the node's folder into hostPaths.ssd instead" $path) }}
{{- end }}
{{- end }}
{{- end }}
