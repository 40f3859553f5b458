{{- $ports := include "ocache.ports" . | fromJson }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "ocache.labels" . }}
spec:
  {{- include "ocache.families" . }}
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "ocache.labels" . }}
  ports:
    - {name: grpc, port: {{ $ports.grpc }}, targetPort: grpc}
    - {name: http, port: {{ $ports.http }}, targetPort: http}
    - {name: gossip, port: {{ $ports.gossip }}, targetPort: gossip}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ocache.labels" . }}
spec:
  {{- include "ocache.families" . }}
  selector: {{ include "ocache.labels" . }}
  ports:
    - {name: grpc, port: {{ $ports.grpc }}, targetPort: grpc, appProtocol: kubernetes.io/h2c}
    - {name: http, port: {{ $ports.http }}, targetPort: http}
    {{- if .Values.resp.enabled }}
    - {name: resp, port: {{ $ports.resp }}, targetPort: resp}
    {{- end }}
