{{- include "datad.validate" . }}
{{- $name := include "datad.name" . }}
{{- $host := printf "%s.%s" $name .Release.Namespace }}
{{- $scheme := empty .Values.tls.secret | ternary "HTTP" "HTTPS" }}
{{- $secrets := dict "cluster" (.Values.secret | default $name) }}
{{- $_ := set $secrets "origins" .Values.sources.credentialsSecret }}
{{- $_ := set $secrets "tokens" .Values.tokens.secret }}
{{- $_ := set $secrets "tls" .Values.tls.secret }}
{{- $account := .Values.serviceAccount | default dict }}
{{- $podSecurity := include "datad.podSecurityDefaults" . | fromYaml }}
{{- $containerSecurity := include "datad.containerSecurityDefaults" . | fromYaml }}
{{- $extraVolumes := concat (.Values.extraVolumes | default list) (.Values.volumes | default list) }}
{{- $extraMounts := concat (.Values.extraVolumeMounts | default list) (.Values.volumeMounts | default list) }}
{{- $extra := include "datad.extraSettings" . | fromJsonArray }}
{{- $extraPaths := list }}
{{- range $extraMounts }}
{{- $extraPaths = append $extraPaths .mountPath }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  {{- include "datad.metadata" (list . dict) | nindent 2 }}
spec:
  replicas: {{ .Values.replicas.pods }}
  serviceName: {{ $name }}-nodes
  # Nodes wait for each other before they are ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "datad.selector" . }}
  template:
    metadata:
      labels: {{ include "datad.labels" (list . .Values.podLabels) }}
      {{- with .Values.podAnnotations }}
      annotations: {{ include "datad.textMap" (list .) }}
      {{- end }}
    spec:
      {{- with include "datad.serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: {{ $account.automount | default false }}
      # The variables for a Service named datad would look like settings.
      enableServiceLinks: false
      # Must cover preStop, --drain-timeout and twice --shutdown-timeout.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 300 | int }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        {{- if kindIs "string" . }}
        - name: {{ quote . }}
        {{- else }}
        - name: {{ quote .name }}
        {{- end }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ include "datad.textMap" (list .) }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- range . }}
        - {{ include "datad.withTextValue" . }}
        {{- end }}
      {{- end }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        {{- $constraint := deepCopy . }}
        {{- /* A constraint without a selector counts no pods, and so spreads nothing. */}}
        {{- if not (hasKey . "labelSelector") }}
        {{- $_ := set $constraint "labelSelector" (dict "matchLabels" (include "datad.selector" $ | fromYaml)) }}
        {{- end }}
        - {{ toJson $constraint }}
        {{- else }}
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "datad.selector" $ }}
        {{- end }}
        {{- end }}
      securityContext: {{ include "datad.override" (list $podSecurity .Values.podSecurityContext) }}
      containers:
        - name: node
          image: {{ quote .Values.image }}
          {{- with .Values.imagePullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          args:
            - serve
            - --name=$(NAME)
            - --cluster={{ include "datad.cluster" . }}
            # These addresses work for both IPv4 and IPv6 pods.
            - --listen=[$(ADDRESS)]:8400
            - --advertise=[$(ADDRESS)]:8400
            - --http=[::]:8400
            # The seeds do not depend on the number of pods, so that scaling restarts none.
            - --seed={{ $name }}-0.{{ $name }}-nodes:8400,{{ $name }}-1.{{ $name }}-nodes:8400
            - --host-name={{ $name }},{{ $host }},{{ $host }}.svc,{{ $host }}.svc.cluster.local
            - --cluster-key-file=/secrets/cluster/cluster.key
            - --admin-token-file=/secrets/cluster/admin.token
            {{- if not (or (has "--shutdown-timeout" $extra) (has "DATAD_SHUTDOWN_TIMEOUT" $extra)) }}
            - --shutdown-timeout=2m
            {{- end }}
            - --replicas={{ .Values.replicas.perKey }}
            {{- with .Values.sources.git }}
            - {{ print "--git=" . | quote }}
            {{- end }}
            {{- range .Values.sources.mirrors }}
            - {{ print "--mirror=" . | quote }}
            {{- end }}
            {{- range .Values.sources.allow }}
            - {{ print "--allow=" . | quote }}
            {{- end }}
            {{- if .Values.sources.credentialsSecret }}
            - --origin-credentials=/secrets/origins/credentials
            {{- end }}
            {{- if .Values.tokens.secret }}
            - --auth=tokens
            - --rules=/secrets/tokens/rules
            - --tokens=/secrets/tokens/tokens
            {{- end }}
            {{- if .Values.tls.secret }}
            - --http-tls-cert=/secrets/tls/tls.crt
            - --http-tls-key=/secrets/tls/tls.key
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ADDRESS
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            {{- if not (has "DATAD_ZONE" $extra) }}
            # Since 1.35, Kubernetes copies this label from the node to the pod. Without it, the cluster has no zones.
            - name: DATAD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            {{- if not (has "DATAD_AT" $extra) }}
            # Commands run by `kubectl exec` then need neither a token nor a certificate.
            - name: DATAD_AT
              value: unix:/data/admin.sock
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ include "datad.withTextValue" . }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          ports:
            # UDP 8400 works without an entry; a patch would merge two entries with the same number.
            - { name: http, containerPort: 8400 }
          # Services and ingresses still send clients to a deleted pod for a few seconds.
          lifecycle:
            preStop:
              exec: { command: [sleep, "10"] }
          readinessProbe:
            httpGet: { path: /-/readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /-/healthz, port: http, scheme: {{ $scheme }} }
            initialDelaySeconds: 30
            timeoutSeconds: 10
            failureThreshold: 6
          securityContext: {{ include "datad.override" (list $containerSecurity .Values.securityContext) }}
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if not (has "/tmp" $extraPaths) }}
            - { name: tmp, mountPath: /tmp }
            {{- end }}
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - { name: {{ $volume }}, mountPath: /secrets/{{ $volume }}, readOnly: true }
            {{- end }}
            {{- end }}
            {{- range $extraMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret: { secretName: {{ quote $secret }}, defaultMode: 0440 }
        {{- end }}
        {{- end }}
        {{- range $extraVolumes }}
        {{- if or (has .name (list "data" "tmp")) (get $secrets .name) }}
        {{- fail (printf "the chart already has a volume named %q; give the extra volume another name" .name) }}
        {{- end }}
        - {{ toJson . }}
        {{- end }}
  # Kubernetes rejects changes here, so commonLabels and commonAnnotations do not apply.
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.storage.labels }}
        labels: {{ include "datad.textMap" (list .) }}
        {{- end }}
        {{- with .Values.storage.annotations }}
        annotations: {{ include "datad.textMap" (list .) }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
