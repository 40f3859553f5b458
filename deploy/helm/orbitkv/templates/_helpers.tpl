{{- /*
A pod does not start if its class is missing in the cluster or on its node. Some distributions have
the class "nvidia" without its runtime, and a deployer may have no right to read classes, so the GPU
Operator decides. The list of DaemonSets is nothing at all only where Helm has no cluster, as in Argo
CD. There an upgrade looks like an installation, and must not get a class.
*/}}
{{- define "orbitkv.runtimeClass" -}}
{{- $class := dig "runtimeClassName" "auto" .Values.AsMap }}
{{- if ne $class "auto" }}
{{- $class }}
{{- else if .Release.IsUpgrade }}
{{- lookup "apps/v1" "DaemonSet" .Release.Namespace .Release.Name | dig "spec" "template" "spec" "runtimeClassName" "" }}
{{- else if and (.Capabilities.APIVersions.Has "nvidia.com/v1/ClusterPolicy") (ne (toString .Values.config.ORBITKV_DEVICES) "none") }}
{{- if lookup "apps/v1" "DaemonSet" .Release.Namespace "" }}nvidia{{ end }}
{{- end }}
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
