{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ocache.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "ocache.labels" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "ocache.labels" . }}
      ports:
        - {protocol: TCP, port: gossip}
    - ports:
        - {protocol: TCP, port: grpc}
        - {protocol: TCP, port: http}
        {{- if .Values.resp.enabled }}
        - {protocol: TCP, port: resp}
        {{- end }}
{{- end }}
