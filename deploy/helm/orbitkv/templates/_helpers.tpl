{{- /*
A pod does not start if its class is missing in the cluster or on its node. Some distributions have
the class "nvidia" without its runtime, so the class alone is not enough.
*/}}
{{- define "orbitkv.runtimeClass" -}}
{{- $class := dig "runtimeClassName" "auto" .Values.AsMap }}
{{- if ne $class "auto" }}
{{- $class }}
{{- else if .Release.IsUpgrade }}
{{- lookup "apps/v1" "DaemonSet" .Release.Namespace .Release.Name | dig "spec" "template" "spec" "runtimeClassName" "" }}
{{- else if and (.Capabilities.APIVersions.Has "nvidia.com/v1/ClusterPolicy") (ne (toString .Values.config.ORBITKV_DEVICES) "none") }}
{{- lookup "node.k8s.io/v1" "RuntimeClass" "" "nvidia" | dig "metadata" "name" "" }}
{{- end }}
{{- end }}

{{- define "orbitkv.securityContext" -}}
{{- $uid := dig "runAsUser" (.Values.runAsUser | default 0) (.Values.podSecurityContext | default dict) }}
{{- $capabilities := dict "drop" (list "ALL") "add" (list "IPC_LOCK") }}
{{- $context := dict "runAsUser" $uid "readOnlyRootFilesystem" true "capabilities" $capabilities }}
{{- $own := .Values.securityContext | default dict }}
{{- if or .Values.hostRdmaDevices $own.privileged }}
{{- $_ := set $context "privileged" true }}
{{- else }}
{{- $_ := set $context "allowPrivilegeEscalation" false }}
{{- end }}
{{- mergeOverwrite $context $own | toJson }}
{{- end }}
