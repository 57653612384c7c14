# A member asks whether its StatefulSet has been scaled down.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "cleat.name" . }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
  {{- with .Values.serviceAccountAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "cleat.name" . }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ include "cleat.name" . }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "cleat.name" . }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "cleat.name" . }} }
subjects:
  - { kind: ServiceAccount, name: {{ include "cleat.name" . }}, namespace: {{ quote .Release.Namespace }} }
