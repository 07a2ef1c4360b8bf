# Evict one pod at a time, so that every key keeps a replica.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "datad.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "datad.labels" . }}
