{{/*
`helm upgrade --reuse-values` ignores the defaults in a new values.yaml. So templates must work when a value such as
`service` is absent, and keep its defaults themselves.
*/}}

{{- define "datad.name" }}
  {{- .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* Selectors and volume claims use these labels, so they must not change between versions. */}}
{{- define "datad.selector" -}}
{ app.kubernetes.io/name: datad-gossip, app.kubernetes.io/instance: {{ include "datad.name" . | quote }} }
{{- end }}

{{/* Prints a string, number or boolean as text. `toString` would turn 10000000 into 1e+07. */}}
{{- define "datad.text" }}
  {{- kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{/* Merges a list of maps into one JSON map of strings. Later maps win, and null removes an entry. */}}
{{- define "datad.textMap" }}
  {{- $merged := dict }}
  {{- range . }}
    {{- range $key, $value := . }}
      {{- if kindIs "invalid" $value }}
        {{- $_ := unset $merged $key }}
      {{- else }}
        {{- $_ := set $merged $key (include "datad.text" $value) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- toJson $merged }}
{{- end }}

{{/* Prints a variable or a toleration as JSON, with its `value` as a string. */}}
{{- define "datad.withTextValue" }}
  {{- $entry := deepCopy . }}
  {{- if not (kindIs "invalid" .value) }}
    {{- $_ := set $entry "value" (include "datad.text" .value) }}
  {{- end }}
  {{- toJson $entry }}
{{- end }}

{{/* Prints the labels of an object. Takes (list $ OWN_LABELS). The selector's labels come last, so that none is replaced. */}}
{{- define "datad.labels" }}
  {{- $root := first . }}
  {{- $selector := include "datad.selector" $root | fromYaml }}
  {{- include "datad.textMap" (list $root.Values.commonLabels (last .) $selector) }}
{{- end }}

{{/* Prints the labels and annotations of an object. Takes (list $ VALUES), where VALUES may have `labels` and `annotations`. */}}
{{- define "datad.metadata" }}
  {{- $root := first . }}
  {{- $own := last . -}}
labels: {{ include "datad.labels" (list $root $own.labels) }}
  {{- with include "datad.textMap" (list $root.Values.commonAnnotations $own.annotations) | fromJson }}
annotations: {{ toJson . }}
  {{- end }}
{{- end }}

{{/* Merges maps recursively into JSON. Takes (list DEFAULTS OVERRIDES). Unlike with `mergeOverwrite`, null removes a default. */}}
{{- define "datad.override" }}
  {{- $merged := deepCopy (first .) }}
  {{- range $key, $value := last . }}
    {{- $default := get $merged $key }}
    {{- if kindIs "invalid" $value }}
      {{- $_ := unset $merged $key }}
    {{- else if and (kindIs "map" $value) (kindIs "map" $default) }}
      {{- $_ := set $merged $key (include "datad.override" (list $default $value) | fromJson) }}
    {{- else }}
      {{- $_ := set $merged $key $value }}
    {{- end }}
  {{- end }}
  {{- toJson $merged }}
{{- end }}

{{- define "datad.podSecurityDefaults" -}}
runAsNonRoot: true
runAsUser: 8400
runAsGroup: 8400
fsGroup: 8400
# Otherwise every mount changes the mode of every cached file.
fsGroupChangePolicy: OnRootMismatch
seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "datad.containerSecurityDefaults" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
{{- end }}

{{/* Prints nothing if the pods use the namespace's default account. */}}
{{- define "datad.serviceAccountName" }}
  {{- $account := .Values.serviceAccount | default dict }}
  {{- if $account.name }}
    {{- $account.name }}
  {{- else if $account.create }}
    {{- include "datad.name" . }}
  {{- end }}
{{- end }}

{{- define "datad.cluster" }}
  {{- .Values.cluster | default (printf "%s.%s" (include "datad.name" .) .Release.Namespace) }}
{{- end }}

{{/* Prints the names of the flags in extraArgs and of the variables in extraEnv, as a JSON list. */}}
{{- define "datad.extraSettings" }}
  {{- $names := list }}
  {{- range .Values.extraArgs }}
    {{- $names = append $names (splitList "=" . | first) }}
  {{- end }}
  {{- range .Values.extraEnv }}
    {{- $names = append $names .name }}
  {{- end }}
  {{- toJson $names }}
{{- end }}

{{/* Rejects a flag that the chart sets too, because the program accepts it only once. */}}
{{- define "datad.validateExtraArgs" }}
  {{- $taken := dict "--cluster" "set cluster" "--replicas" "set replicas.perKey" }}
  {{- range list "--name" "--listen" "--advertise" "--http" "--cluster-key-file" "--admin-token-file" }}
    {{- $_ := set $taken . "remove it" }}
  {{- end }}
  {{- if .Values.sources.git }}
    {{- $_ := set $taken "--git" "use sources.git alone" }}
  {{- end }}
  {{- if .Values.sources.credentialsSecret }}
    {{- $_ := set $taken "--origin-credentials" "use sources.credentialsSecret alone" }}
  {{- end }}
  {{- range empty .Values.tokens.secret | ternary list (list "--auth" "--rules" "--tokens") }}
    {{- $_ := set $taken . "use tokens.secret alone" }}
  {{- end }}
  {{- range empty .Values.tls.secret | ternary list (list "--http-tls-cert" "--http-tls-key") }}
    {{- $_ := set $taken . "use tls.secret alone" }}
  {{- end }}
  {{- range include "datad.extraSettings" . | fromJsonArray }}
    {{- if hasKey $taken . }}
      {{- fail (printf "extraArgs has %s, which the chart sets; %s" . (get $taken .)) }}
    {{- end }}
  {{- end }}
{{- end }}

{{/*
Rejects credentials for origins in pods that anyone may read from, as a node would at its start. Variables from extraEnvFrom
and config files are not visible here.
*/}}
{{- define "datad.validateCredentials" }}
  {{- $extra := include "datad.extraSettings" . | fromJsonArray }}
  {{- $isStated := .Values.tokens.secret }}
  {{- range list "--auth" "DATAD_AUTH" "--http-tls-client-ca" "DATAD_HTTP_TLS_CLIENT_CA" }}
    {{- $isStated = or $isStated (has . $extra) }}
  {{- end }}
  {{- $urls := append (.Values.sources.mirrors | default list) (.Values.sources.git | default "") }}
  {{- $flag := "" }}
  {{- range .Values.extraArgs }}
    {{- if hasPrefix "--" . }}
      {{- $flag = splitList "=" . | first }}
    {{- end }}
    {{- if has $flag (list "--git" "--git-origin" "--files" "--mirror") }}
      {{- $urls = append $urls . }}
    {{- end }}
  {{- end }}
  {{- $signs := true }}
  {{- range .Values.extraEnv }}
    {{- $value := include "datad.text" .value }}
    {{- if has .name (list "DATAD_GIT" "DATAD_GIT_ORIGIN" "DATAD_FILES" "DATAD_MIRROR") }}
      {{- $urls = append $urls $value }}
    {{- else if and (eq .name "AWS_SKIP_SIGNATURE") (has (lower $value) (list "1" "true" "on" "yes" "y")) }}
      {{- $signs = false }}
    {{- end }}
  {{- end }}
  {{- $hasCredentials := or .Values.sources.credentialsSecret (has "--origin-credentials" $extra) (has "DATAD_ORIGIN_CREDENTIALS" $extra) }}
  {{- range $urls }}
    {{- $hasCredentials = or $hasCredentials (regexMatch "(?i)ssh://|://[^/ ]*@|https?://[^/ ]*/t/" .) (and $signs (regexMatch "(?i)s3a?://" .)) }}
  {{- end }}
  {{- if and $hasCredentials (not $isStated) }}
    {{- fail "the pods have credentials for an origin, so anyone who can connect could read private data; set tokens.secret, or add --auth=none to extraArgs if that is intended" }}
  {{- end }}
{{- end }}

{{/* Rejects values that would give a broken cluster or an open proxy. */}}
{{- define "datad.validate" }}
  {{- include "datad.validateExtraArgs" . }}
  {{- include "datad.validateCredentials" . }}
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
  {{- $account := .Values.serviceAccount | default dict }}
  {{- if and $account.annotations (not (include "datad.serviceAccountName" .)) }}
    {{- fail "serviceAccount.annotations has no account to annotate; set serviceAccount.create to true" }}
  {{- end }}
  {{- $service := .Values.service | default dict }}
  {{- if and $service.loadBalancerSourceRanges (eq ($service.type | default "") "NodePort") }}
    {{- fail "service.loadBalancerSourceRanges does not restrict a NodePort; remove it, or set service.type to LoadBalancer" }}
  {{- end }}
{{- end }}
