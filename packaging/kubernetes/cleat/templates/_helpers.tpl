{{- define "cleat.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "cleat.labels" -}}
app.kubernetes.io/name: cleat
app.kubernetes.io/instance: {{ include "cleat.name" . }}
{{- end }}

{{- define "cleat.tokenSecret" -}}
{{ .Values.clusterTokenSecret | default (printf "%s-cluster-token" (include "cleat.name" .)) }}
{{- end }}

{{- /* The name of an object is a DNS name, and that of a user need not be one. */ -}}
{{- define "cleat.clientSecret" -}}
{{- $name := printf "%s-%s" (include "cleat.name" .root) .client.user }}
{{- if not (regexMatch `^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$` $name) }}
{{- $name = regexReplaceAll "[^a-z0-9]+" (lower $name) "-" | trimSuffix "-" }}
{{- end }}
{{- .client.secret | default $name }}
{{- end }}

{{- /*
Not empty if the pods name their user. OpenShift refuses one outside the range of the
namespace. A release that runs there all the same was permitted to, and its volumes belong
to that user.
*/ -}}
{{- define "cleat.fixedUser" -}}
{{- if kindIs "bool" .Values.fixedUser }}
{{- if .Values.fixedUser }}true{{ end }}
{{- else if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}true
{{- else }}
{{- $old := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "cleat.name" .) }}
{{- $refused := and (dig "spec" "replicas" 0 $old) (not (dig "status" "replicas" 0 $old)) }}
{{- if and (dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $old) (not $refused) }}true{{ end }}
{{- if not $old }}{{/* while its volumes are enlarged, a release has only its pods */}}
{{- $pod := lookup "v1" "Pod" .Release.Namespace (printf "%s-0" (include "cleat.name" .)) }}
{{- if eq (int (dig "spec" "securityContext" "runAsUser" 0 $pod)) 65532 }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* podAnnotations as JSON. An annotation is text, also if --set has read it as false or 2382. */ -}}
{{- define "cleat.podAnnotations" -}}
{{- $all := dict }}
{{- range $name, $value := .Values.podAnnotations }}
{{- $_ := set $all $name (kindIs "string" $value | ternary $value (toJson $value)) }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{- /* The advertised host of a member: stable, and in its certificate. */ -}}
{{- define "cleat.host" -}}
{{ .member }}.{{ include "cleat.name" .root }}.{{ .namespace | default "$(NAMESPACE)" }}.svc
{{- end }}

{{- /* Helm reads every number as a float, which it would write as 8e+09. */ -}}
{{- define "cleat.setting" -}}
{{- if kindIs "slice" . }}{{ join "," . }}{{ else if and (kindIs "float64" .) (eq (floor .) .) }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{- /*
The volumes with outside certificates, by name, and the settings that name their files, as
JSON. A volume has only the keys that it needs: a CA's Secret also has its private key.
*/ -}}
{{- define "cleat.outside" -}}
{{- $volumes := dict }}
{{- $settings := dict }}
{{- $files := list }}
{{- $users := list }}
{{- range $i, $ca := .Values.trustedCAs }}
{{- $key := .key | default "ca.crt" }}
{{- $file := printf "/run/secrets/trusted-ca-%d/%s" $i $key }}
{{- $_ := set $volumes (printf "trusted-ca-%d" $i) (dict "value" (printf "trustedCAs[%d]" $i) "from" . "keys" (list $key)) }}
{{- $files = append $files $file }}
{{- range .users | default (list "*") }}
{{- $users = append $users (printf "%s=%s" $file . | replace "$" "$$") }}
{{- end }}
{{- $_ = set $settings "trusted-ca-file" $files }}
{{- $_ = set $settings "trusted-ca-users" $users }}
{{- end }}
{{- with .Values.clientCRL }}
{{- $key := .key | default "ca.crl" }}
{{- $_ := set $volumes "client-crl" (dict "value" "clientCRL" "from" . "keys" (list $key)) }}
{{- $_ = set $settings "client-crl-file" (printf "/run/secrets/client-crl/%s" $key) }}
{{- end }}
{{- with .Values.serverSecret }}
{{- $_ := set $volumes "server" (dict "from" (dict "secret" .) "keys" (list "tls.crt" "tls.key")) }}
{{- $_ = set $settings "cert-file" "/run/secrets/server/tls.crt" }}
{{- $_ = set $settings "key-file" "/run/secrets/server/tls.key" }}
{{- end }}
{{- range $volumes }}
{{- if eq (empty .from.secret) (empty .from.configMap) }}
{{- fail (printf "%s needs either secret or configMap" .value) }}
{{- end }}
{{- end }}
{{- range $name, $value := .Values.settings }}
{{- if hasKey $settings $name }}
{{- fail (printf "settings.%s conflicts with trustedCAs, clientCRL or serverSecret, which set it; remove it" $name) }}
{{- end }}
{{- end }}
{{- dict "volumes" $volumes "settings" $settings | toJson }}
{{- end }}
