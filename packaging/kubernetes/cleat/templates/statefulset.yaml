{{- /* helm upgrade --reuse-values has no values that an older chart lacked. */ -}}
{{- $grace := .Values.terminationGracePeriodSeconds | default 3600 | int -}}
{{- $annotations := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "scratch" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "cleat.name" . }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "cleat.name" . }}
  podManagementPolicy: Parallel # new members wait for one another
  selector:
    matchLabels: {{- include "cleat.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "cleat.labels" . | nindent 8 }}
      annotations: {{- merge (include "cleat.podAnnotations" . | fromJson) $annotations | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ include "cleat.name" . }}
      terminationGracePeriodSeconds: {{ $grace }}
      {{- include "cleat.placement" . }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor # or a tainted node counts as one with room
          labelSelector:
            matchLabels: {{- include "cleat.labels" . | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone # any constraint turns off the scheduler's own for zones
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway # nodes may have no zone, and a volume may bind its pod to one
          labelSelector:
            matchLabels: {{- include "cleat.labels" . | nindent 14 }}
      {{- include "cleat.podSecurity" . }}
      containers:
        - name: cleatd
          image: {{ .Values.image }}
          env:
            - name: CLEATD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- include "cleat.env" . }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: ca, containerPort: 2381 }
            - { name: metrics, containerPort: 2382 }
          lifecycle:
            preStop: # also waits while the quorum needs this member
              exec: { command: [cleatctl, member, leave, --scaled-down, --command-timeout, {{ sub $grace 10 }}s] }
          startupProbe: # a member may take long to open its data; a pod that waits for its cluster passes
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 5
            failureThreshold: 720
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 10
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            {{- include "cleat.mounts" . }}
        {{- if .Values.clients }}
        - name: certificates
          image: {{ .Values.image }}
          command:
            - cleatctl
            - cert
            - secret
            - --daemon
            {{- range .Values.clients }}
            {{- $secret := list .namespace (include "cleat.clientSecret" (dict "root" $ "client" .)) | compact | join "/" }}
            - {{ printf "%s=%s" .user $secret | replace "$" "$$" | quote }}
            {{- end }}
          resources:
            requests: { cpu: 1m, memory: 32Mi }
            limits: { memory: 128Mi }
          securityContext: *restricted
          volumeMounts:
            - { name: socket, mountPath: /run/cleat }
        {{- end }}
      volumes:
        {{- include "cleat.volumes" . }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
