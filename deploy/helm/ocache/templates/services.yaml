apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "ocache.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "ocache.labels" . }}
  ports:
    - {name: grpc, port: 9000, targetPort: grpc}
    - {name: http, port: 9001, targetPort: http}
    - {name: gossip, port: 7000, targetPort: gossip}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ocache.labels" . }}
spec:
  selector: {{ include "ocache.labels" . }}
  ports:
    - {name: grpc, port: 9000, targetPort: grpc, appProtocol: kubernetes.io/h2c}
    - {name: http, port: 9001, targetPort: http}
    {{- if .Values.resp.enabled }}
    - {name: resp, port: 6379, targetPort: resp}
    {{- end }}
