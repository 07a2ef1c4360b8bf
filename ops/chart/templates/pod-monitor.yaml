{{- if .Values.monitoring.enabled }}
{{- $name := include "datad.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  labels: {{ include "datad.textMap" (list .Values.commonLabels .Values.monitoring.labels) }}
  {{- with .Values.commonAnnotations }}
  annotations: {{ include "datad.textMap" (list .) }}
  {{- end }}
spec:
  selector:
    matchLabels: {{ include "datad.selector" . }}
  podMetricsEndpoints:
    - port: http
      path: /-/metrics
      # ops/alerts.yml expects one job per cluster, with a name that begins with "datad".
      relabelings:
        - targetLabel: job
          replacement: datad/{{ .Release.Namespace }}/{{ $name }}
      {{- with .Values.monitoring.tokenSecret }}
      authorization:
        credentials: { name: {{ quote . }}, key: token }
      {{- end }}
      {{- if .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        {{- with .Values.monitoring.caSecret }}
        ca:
          secret: { name: {{ quote . }}, key: ca.crt }
        {{- end }}
      {{- end }}
{{- end }}
