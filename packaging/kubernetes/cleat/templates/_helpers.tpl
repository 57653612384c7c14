{{- define "cleat.labels" -}}
app.kubernetes.io/name: cleat
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "cleat.tokenSecret" -}}
{{ .Values.clusterTokenSecret | default (printf "%s-cluster-token" .Release.Name) }}
{{- end }}

{{- /* The name of an object is a DNS name, and that of a user need not be one. */ -}}
{{- define "cleat.clientSecret" -}}
{{- $name := printf "%s-%s" .root.Release.Name .client.user }}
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
{{- $old := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $refused := and (dig "spec" "replicas" 0 $old) (not (dig "status" "replicas" 0 $old)) }}
{{- if and (dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $old) (not $refused) }}true{{ end }}
{{- end }}
{{- end }}

{{- /* The advertised host of a member: stable, and in its certificate. */ -}}
{{- define "cleat.host" -}}
{{ .member }}.{{ .root.Release.Name }}.{{ .namespace | default "$(NAMESPACE)" }}.svc
{{- end }}

{{- /* Helm reads every number as a float, which it would write as 8e+09. */ -}}
{{- define "cleat.setting" -}}
{{- if kindIs "slice" . }}{{ join "," . }}{{ else if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
{{- end }}
