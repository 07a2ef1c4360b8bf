# Evict one pod at a time, so that every key keeps a replica.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "datad.name" . | quote }}
  {{- include "datad.metadata" (list . dict) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "datad.selector" . }}
