{{/* Selectors and volume claims use these labels, so they must not change between versions. */}}
{{- define "datad.labels" -}}
{ app.kubernetes.io/name: datad-gossip, app.kubernetes.io/instance: {{ quote .Release.Name }} }
{{- end }}

{{- define "datad.cluster" }}
  {{- .Values.cluster | default (printf "%s.%s" .Release.Name .Release.Namespace) }}
{{- end }}

{{/* Rejects values that would give a broken cluster or an open proxy. */}}
{{- define "datad.validate" }}
  {{- $sources := .Values.sources }}
  {{- if not (or $sources.git $sources.mirrors) }}
    {{- fail "no source is set; set sources.git, such as https://github.com/{key}.git, or sources.mirrors" }}
  {{- end }}
  {{- if and (regexMatch "^([^/]*://)?[^/]*[{]key[}]" $sources.git) (not $sources.allow) }}
    {{- fail "sources.git lets clients choose any host; set sources.allow, such as [github.com/our-org/*]" }}
  {{- end }}
  {{- if not .Values.image }}
    {{- fail "no image is set; push the image from ops/release to your registry, and set image to its name" }}
  {{- end }}
  {{- $cluster := include "datad.cluster" . }}
  {{- if not (regexMatch "^[a-z0-9._-]{1,63}$" $cluster) }}
    {{- fail (printf "invalid cluster name %q; set cluster to at most 63 lower-case letters, digits, -, _ or ." $cluster) }}
  {{- end }}
  {{- if gt (int .Values.replicas.perKey) (int .Values.replicas.pods) }}
    {{- fail "replicas.perKey exceeds replicas.pods; each replica of a key needs its own pod" }}
  {{- end }}
  {{- if and .Values.monitoring.enabled .Values.tokens.secret (not .Values.monitoring.tokenSecret) }}
    {{- fail "with tokens, Prometheus needs one too; set monitoring.tokenSecret" }}
  {{- end }}
{{- end }}
