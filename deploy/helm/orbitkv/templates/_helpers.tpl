{{- /*
A pod does not start if its class is missing in the cluster or on its node. Some distributions have
the class "nvidia" without its runtime, and the GPU Operator's NRI plugin deletes it, so both the
Operator and the class must exist. Where Helm has no cluster, as in Argo CD, it finds no class.
*/}}
{{- define "orbitkv.runtimeClass" -}}
{{- $class := dig "runtimeClassName" "" .Values.AsMap }}
{{- if ne $class "auto" }}
{{- $class }}
{{- else }}
{{- $class = "" }}
{{- if .Release.IsUpgrade }}
{{- $class = lookup "apps/v1" "DaemonSet" .Release.Namespace .Release.Name | dig "spec" "template" "spec" "runtimeClassName" "" }}
{{- else if and (.Capabilities.APIVersions.Has "nvidia.com/v1/ClusterPolicy") (ne (toString .Values.config.ORBITKV_DEVICES) "none") }}
{{- $class = "nvidia" }}
{{- end }}
{{- with $class }}
{{- include "orbitkv: without the right to get RuntimeClasses, set runtimeClassName" . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The class, if it exists. A refused lookup cannot be caught, but its error shows this name. */}}
{{- define "orbitkv: without the right to get RuntimeClasses, set runtimeClassName" -}}
{{- if lookup "node.k8s.io/v1" "RuntimeClass" "" . }}{{ . }}{{ end }}
{{- end }}

{{- define "orbitkv.securityContext" -}}
{{- $uid := dig "runAsUser" (.Values.runAsUser | default 0) (.Values.podSecurityContext | default dict) }}
{{- $capabilities := dict "drop" (list "ALL") "add" (list "IPC_LOCK") }}
{{- $context := dict "runAsUser" $uid "readOnlyRootFilesystem" true "capabilities" $capabilities }}
{{- $own := .Values.securityContext | default dict }}
{{- if .Values.hostRdmaDevices }}
{{- $_ := set $context "privileged" true }}
{{- end }}
{{- $context = mergeOverwrite $context $own }}
{{- /* Kubernetes rejects it beside either of these. */}}
{{- if not (or $context.privileged (has "CAP_SYS_ADMIN" (dig "capabilities" "add" list $context)) (hasKey $own "allowPrivilegeEscalation")) }}
{{- $_ := set $context "allowPrivilegeEscalation" false }}
{{- end }}
{{- toJson $context }}
{{- end }}

{{- /* Bytes of (list SIZE BASE), or 0. "1G" is BASE^3: 1000 for Kubernetes, 1024 for our options. */}}
{{- define "orbitkv.bytes" -}}
{{- $size := first . | toString | lower | nospace }}
{{- $unit := regexFind "[kmgtp]i?b?$" $size }}
{{- $bytes := trimSuffix $unit $size | trimSuffix "b" | float64 }}
{{- range until (get (dict "k" 1 "m" 2 "g" 3 "t" 4 "p" 5) (trunc 1 $unit) | int) }}
{{- $bytes = mulf $bytes (contains "i" $unit | ternary 1024 (last $)) }}
{{- end }}
{{- int64 $bytes }}
{{- end }}

{{- /* The seconds of a number, or of a duration such as "1m30s". The manager rejects a bad one. */}}
{{- define "orbitkv.seconds" -}}
{{- $units := dict "" 1 "s" 1 "m" 60 "h" 3600 "d" 86400 "ms" 0.001 "u" 0.000001 "n" 0.000000001 }}
{{- $seconds := 0.0 }}
{{- range regexFindAll "[0-9.]+[^0-9.]*" (toString . | lower | nospace) -1 }}
{{- $unit := get $units (regexFind "ms|[^0-9.]" .) }}
{{- $seconds = addf $seconds (mulf (regexFind "[0-9.]+" . | float64) (float64 $unit)) }}
{{- end }}
{{- ceil $seconds | int64 }}
{{- end }}

{{- define "orbitkv.gracePeriod" -}}
{{- if kindIs "invalid" .Values.terminationGracePeriodSeconds }}
{{- $env := deepCopy .Values.config }}
{{- range .Values.extraEnv }}
{{- $_ := set $env .name .value }}
{{- end }}
{{- $drain := include "orbitkv.seconds" ($env.ORBITKV_DRAIN_TIMEOUT_SECS | default "20") }}
{{- $flush := divf ($env.ORBITKV_SHARED_CACHE_FLUSH_MS | default "5000" | float64) 1000 | ceil }}
{{- add $drain $flush 35 }}
{{- else }}
{{- int64 .Values.terminationGracePeriodSeconds }}
{{- end }}
{{- end }}

{{- define "orbitkv.cores" -}}
{{- divf (toString . | trimSuffix "m" | float64) (toString . | hasSuffix "m" | ternary 1000 1) }}
{{- end }}

{{- /* The bytes of the pool. A share is one of the memory limit. */}}
{{- define "orbitkv.poolBytes" -}}
{{- $pool := (include "orbitkv.options" . | fromJson).ORBITKV_POOL_SIZE | lower | nospace }}
{{- $limit := get (get (.Values.resources | default dict) "limits" | default dict) "memory" }}
{{- $allowed := include "orbitkv.bytes" (list $limit 1000) | int64 }}
{{- if regexMatch "^[0-9]{1,2}([.][0-9]+)?%$" $pool }}
{{- if not $allowed }}
{{- fail (printf "config.ORBITKV_POOL_SIZE (%s) is a share of resources.limits.memory, so set that to a size" $pool) }}
{{- end }}
{{- mulf $allowed (trimSuffix "%" $pool | float64) 0.01 | int64 }}
{{- else if eq $pool "unknown" }}
{{- include "orbitkv.bytes" (list "30gb" 1024) }}
{{- else }}
{{- include "orbitkv.bytes" (list $pool 1024) }}
{{- end }}
{{- end }}

{{- define "orbitkv.quantity" -}}
{{- $mib := div (add . 1048575) 1048576 }}
{{- if mod $mib 1024 }}{{ $mib }}Mi{{ else }}{{ div $mib 1024 }}Gi{{ end }}
{{- end }}

{{- /*
The pool is resident from the start, so the scheduler must not give its memory to other pods. Huge
pages are a resource of their own. Kubernetes rejects a request above the limit, so a lower limit
also lowers the request.
*/}}
{{- define "orbitkv.resources" -}}
{{- $all := deepCopy (.Values.resources | default dict) }}
{{- $options := include "orbitkv.options" . | fromJson }}
{{- $gib := 1073741824 }}
{{- $pool := include "orbitkv.poolBytes" . | int64 }}
{{- if lt $pool 1048576 }}
{{- fail (printf "config.ORBITKV_POOL_SIZE (%s) must be a size from 1mb, such as 200gb, or a share such as 75%%" $options.ORBITKV_POOL_SIZE) }}
{{- end }}
{{- $plain := regexMatch "^(?i)(0|f|false|n|no|off)$" ($options.ORBITKV_USE_HUGEPAGES | default "no") }}
{{- $resident := ternary $pool (int64 0) $plain }}
{{- if eq (get ($all.limits | default dict) "memory" | toString) "auto" }}
{{- $spare := add (mul 10 $gib) (div (max 0 (sub $pool (mul 30 $gib))) 50) }}
{{- $_ := set $all.limits "memory" (include "orbitkv.quantity" (add $resident $spare)) }}
{{- end }}
{{- $limit := get ($all.limits | default dict) "memory" }}
{{- $allowed := include "orbitkv.bytes" (list $limit 1000) | int64 }}
{{- $certain := not (or .Values.extraEnvFrom (eq $options.ORBITKV_POOL_SIZE "unknown")) }}
{{- if and $allowed $certain (ge $resident $allowed) }}
{{- fail (printf "config.ORBITKV_POOL_SIZE (%s) must be below resources.limits.memory (%v); set that to auto, or leave about 10Gi on a host with GPUs" $options.ORBITKV_POOL_SIZE $limit) }}
{{- end }}
{{- $request := get ($all.requests | default dict) "memory" }}
{{- if and $request (or (eq (toString $request) "auto") (lt (include "orbitkv.bytes" (list $request 1000) | int64) $resident)) }}
{{- $request = include "orbitkv.quantity" (add $resident (mul 2 $gib)) }}
{{- $_ := set $all.requests "memory" $request }}
{{- end }}
{{- if and $allowed (gt (include "orbitkv.bytes" (list $request 1000) | int64) $allowed) }}
{{- $_ := set $all.requests "memory" $limit }}
{{- end }}
{{- $cpus := get ($all.limits | default dict) "cpu" }}
{{- $wanted := include "orbitkv.cores" (get ($all.requests | default dict) "cpu") | float64 }}
{{- if and $cpus (gt $wanted (include "orbitkv.cores" $cpus | float64)) }}
{{- $_ := set $all.requests "cpu" $cpus }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{- define "orbitkv.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}
