# It gives each member a name. Members need the names of others that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cleat.name" . }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "cleat.labels" . | nindent 4 }}
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
    - { name: ca, port: 2381 }
    - { name: metrics, port: 2382 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "cleat.name" . }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "cleat.labels" . | nindent 6 }}
