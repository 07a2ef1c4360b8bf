{{- $name := include "datad.name" . }}
{{- $service := .Values.service | default dict }}
{{- $type := $service.type | default "ClusterIP" }}
{{- $port := $service.port | default 8400 | int }}
# For clients. It has no UDP port, so traffic between nodes stays inside the cluster with every type.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  {{- include "datad.metadata" (list . $service) | nindent 2 }}
spec:
  {{- if ne $type "ClusterIP" }}
  type: {{ $type }}
  {{- with $service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- end }}
  {{- if eq $type "LoadBalancer" }}
  {{- range $field := list "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges" }}
  {{- with get $service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- end }}
  selector: {{ include "datad.selector" . }}
  ports:
    - name: {{ if .Values.tls.secret }}https{{ else }}http{{ end }}
      port: {{ $port }}
      {{- if ne $port 8400 }}
      targetPort: 8400
      {{- end }}
      {{- if and $service.nodePort (ne $type "ClusterIP") }}
      nodePort: {{ int $service.nodePort }}
      {{- end }}
---
# DNS names for the pods. They must resolve early, because a new node is ready only once it has found another.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  {{- include "datad.metadata" (list . dict) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "datad.selector" . }}
  ports:
    - { name: nodes, port: 8400, protocol: UDP }
