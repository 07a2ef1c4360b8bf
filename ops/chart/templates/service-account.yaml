{{- $account := .Values.serviceAccount | default dict }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "datad.serviceAccountName" . | quote }}
  {{- include "datad.metadata" (list . $account) | nindent 2 }}
automountServiceAccountToken: {{ $account.automount | default false }}
{{- end }}
