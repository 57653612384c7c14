{{- if .Values.restore }}
# Helm creates it once the restore has succeeded, and leaves it. The chart starts no members
# from a mix of the restored volume and others that are older than this object.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "cleat.name" . }}-restored
  labels: {{- include "cleat.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
{{- end }}
