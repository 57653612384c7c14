{{- /* helm upgrade --reuse-values has no values that an older chart lacked. */ -}}
{{- $grace := .Values.terminationGracePeriodSeconds | default 3600 | int -}}
{{- $outside := include "cleat.outside" . | fromJson -}}
{{- $credentials := get (.Values.settings | default dict) "backup-s3-credentials" | default "keys" -}}
{{- $identity := .Values.backupWebIdentity | default dict -}}
{{- $projected := or $identity.roleARN $identity.audience -}}
{{- if and $projected (ne $credentials "web-identity") }}
{{- fail "backupWebIdentity has no effect: set settings.backup-s3-credentials to web-identity" }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}
  podManagementPolicy: Parallel # new members wait for one another
  selector:
    matchLabels: {{- include "cleat.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "cleat.labels" . | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      terminationGracePeriodSeconds: {{ $grace }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor # or a tainted node counts as one with room
          labelSelector:
            matchLabels: {{- include "cleat.labels" . | nindent 14 }}
      securityContext:
        runAsNonRoot: true
        {{- if include "cleat.fixedUser" . }}
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: cleatd
          image: {{ .Values.image }}
          env:
            - name: CLEATD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: CLEATD_ADVERTISE
              value: {{ include "cleat.host" (dict "root" . "member" "$(CLEATD_NAME)") }}
            - name: CLEATD_JOIN # the first founds the cluster when the others are new, too
              value: {{ range $i := until (min .Values.replicas 3 | default 3 | int) }}{{ if $i }},{{ end }}{{ include "cleat.host" (dict "root" $ "member" (printf "%s-%d" $.Release.Name $i)) }}:2380{{ end }}
            - name: CLEATD_CLUSTER_TOKEN_FILE
              value: /run/secrets/cleat/token
            - name: CLEATD_ON_REMOVAL # its volume is used again when the set is scaled up
              value: rejoin
            - name: CLEATD_LISTEN_METRICS
              value: ":2382"
            {{- with .Values.backupSecret }}
            {{- if eq $credentials "keys" }}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: { secretKeyRef: { name: {{ . }}, key: AWS_ACCESS_KEY_ID } }
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: { secretKeyRef: { name: {{ . }}, key: AWS_SECRET_ACCESS_KEY } }
            {{- end }}
            - name: SSL_CERT_DIR # in place of the public CAs, if there is a ca.crt
              value: /run/secrets/backup
            {{- end }}
            {{- if $projected }}
            - name: AWS_WEB_IDENTITY_TOKEN_FILE
              value: /run/secrets/backup-identity/token
            {{- end }}
            {{- range $name, $value := dict "AWS_ROLE_ARN" $identity.roleARN "AWS_ENDPOINT_URL_STS" $identity.stsEndpoint }}
            {{- if $value }}
            - name: {{ $name }}
              value: {{ quote $value }}
            {{- end }}
            {{- end }}
            {{- range $name, $value := merge $outside.settings (.Values.settings | default dict) }}
            - name: CLEATD_{{ $name | upper | replace "-" "_" }}
              value: {{ include "cleat.setting" $value | quote }}
            {{- end }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: ca, containerPort: 2381 }
            - { name: metrics, containerPort: 2382 }
          lifecycle:
            preStop: # also waits while the quorum needs this member
              exec: { command: [cleatctl, member, leave, --scaled-down, --command-timeout, {{ sub $grace 10 }}s] }
          startupProbe: # a new member waits for the others, and one that was away catches up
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
            - { name: data, mountPath: /var/lib/cleat }
            - { name: socket, mountPath: /run/cleat }
            - { name: cluster-token, mountPath: /run/secrets/cleat, readOnly: true }
            {{- if .Values.backupSecret }}
            - { name: backup, mountPath: /run/secrets/backup, readOnly: true }
            {{- end }}
            {{- if $projected }}
            - { name: backup-identity, mountPath: /run/secrets/backup-identity, readOnly: true }
            {{- end }}
            {{- range $name, $_ := $outside.volumes }}{{/* The kubelet would not update a subPath. */}}
            - { name: {{ $name }}, mountPath: /run/secrets/{{ $name }}, readOnly: true }
            {{- end }}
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
        - name: socket
          emptyDir: { medium: Memory }
        - name: cluster-token
          secret: { secretName: {{ include "cleat.tokenSecret" . }}, defaultMode: 0440 }
        {{- with .Values.backupSecret }}
        - name: backup
          secret: { secretName: {{ . }}, defaultMode: 0440, optional: true, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- if $projected }}
        - name: backup-identity
          projected:
            sources:
              - serviceAccountToken: { path: token, audience: {{ $identity.audience | default "sts.amazonaws.com" | quote }} }
        {{- end }}
        {{- range $name, $volume := $outside.volumes }}
        - name: {{ $name }}
          {{- if .from.secret }}
          secret:
            secretName: {{ quote .from.secret }}
          {{- else }}
          configMap:
            name: {{ quote .from.configMap }}
          {{- end }}
            defaultMode: 0440
            items:
              {{- range .keys }}
              - { key: {{ quote . }}, path: {{ quote . }} }
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
