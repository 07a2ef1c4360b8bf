{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels: {{ include "datad.labels" . }}
  podMetricsEndpoints:
    - port: http
      path: /-/metrics
      # ops/alerts.yml expects one job per cluster, with a name that begins with "datad".
      relabelings:
        - targetLabel: job
          replacement: datad/{{ .Release.Namespace }}/{{ .Release.Name }}
      {{- with .Values.monitoring.tokenSecret }}
      authorization:
        credentials: { name: {{ quote . }}, key: token }
      {{- end }}
      {{- if .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ .Release.Name }}.{{ .Release.Namespace }}.svc
        {{- with .Values.monitoring.caSecret }}
        ca:
          secret: { name: {{ quote . }}, key: ca.crt }
        {{- end }}
      {{- end }}
{{- end }}
