{{- $taken := dict }}
{{- $own := list (include "cleat.name" .) (include "cleat.tokenSecret" .) .Values.backupSecret }}
{{- range (include "cleat.outside" . | fromJson).volumes }}
{{- $own = append $own (.from.secret | default "") }}
{{- end }}
{{- range $own }}
{{- $_ := set $taken (printf "%s/%s" $.Release.Namespace .) "the release itself" }}
{{- end }}
{{- range .Values.clients }}
{{- $namespace := .namespace | default $.Release.Namespace }}
{{- $secret := include "cleat.clientSecret" (dict "root" $ "client" .) }}
{{- $path := printf "%s/%s" $namespace $secret }}
{{- if hasKey $taken $path }}
{{- fail (printf "clients: the name %s of the Secret for user %q is taken by %s: set another with secret" $path .user (get $taken $path)) }}
{{- end }}
{{- $_ := set $taken $path (printf "user %q" .user) }}
---
# The members write the certificate into it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $secret }}
  namespace: {{ quote $namespace }}
  labels: {{- include "cleat.labels" $ | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote $secret }}
  namespace: {{ quote $namespace }}
  labels: {{- include "cleat.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ quote $secret }}]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote $secret }}
  namespace: {{ quote $namespace }}
  labels: {{- include "cleat.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $secret }} }
subjects:
  - { kind: ServiceAccount, name: {{ include "cleat.name" $ }}, namespace: {{ quote $.Release.Namespace }} }
{{- end }}
