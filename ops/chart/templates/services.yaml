apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "datad.labels" . }}
spec:
  selector: {{ include "datad.labels" . }}
  ports:
    - { name: {{ if .Values.tls.secret }}https{{ else }}http{{ end }}, port: 8400 }
---
# DNS names for the pods. They must resolve early, because a new node is ready only once it has found another.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "datad.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "datad.labels" . }}
  ports:
    - { name: nodes, port: 8400, protocol: UDP }
