{{- /*
What the pods of the members and that of a restore have in common. Both are at
spec.template.spec, so each part has its final indentation.
*/ -}}

{{- define "cleat.placement" }}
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
{{- end }}

{{- define "cleat.podSecurity" }}
      securityContext:
        runAsNonRoot: true
        {{- if include "cleat.fixedUser" . }}
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "cleat.env" }}
{{- $outside := include "cleat.outside" . | fromJson }}
{{- $identity := .Values.backupWebIdentity | default dict }}
{{- $projected := or $identity.roleARN $identity.audience }}
{{- $credentials := get (.Values.settings | default dict) "backup-s3-credentials" | default "keys" }}
{{- if and $projected (ne $credentials "web-identity") }}
{{- fail "backupWebIdentity has no effect: set settings.backup-s3-credentials to web-identity" }}
{{- end }}
{{- range $name, $_ := .Values.settings }}
{{- if not (has $name (regexSplit `\s+` ($.Files.Get "settings.txt") -1)) }}
{{- fail (printf "settings.%s is no setting of cleatd: correct its name; docs/reference/settings.md lists all" $name) }}
{{- end }}
{{- end }}
{{- /* A setting replaces the chart's own value: a server-side apply refuses a variable that is listed twice. */}}
{{- $settings := merge $outside.settings (.Values.settings | default dict) }}
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            {{- if not (hasKey $settings "advertise") }}
            - name: CLEATD_ADVERTISE
              value: {{ include "cleat.host" (dict "root" . "member" "$(CLEATD_NAME)") }}
            {{- end }}
            {{- if not (hasKey $settings "join") }}
            - name: CLEATD_JOIN # the first founds the cluster when the others are new, too
              value: {{ range $i := until (min .Values.replicas 3 | default 3 | int) }}{{ if $i }},{{ end }}{{ include "cleat.host" (dict "root" $ "member" (printf "%s-%d" (include "cleat.name" $) $i)) }}:2380{{ end }}
            {{- end }}
            {{- if not (hasKey $settings "cluster-token-file") }}
            - name: CLEATD_CLUSTER_TOKEN_FILE
              value: /run/secrets/cleat/token
            {{- end }}
            {{- if not (hasKey $settings "on-removal") }}
            - name: CLEATD_ON_REMOVAL # its volume is used again when the set is scaled up
              value: rejoin
            {{- end }}
            {{- if not (hasKey $settings "listen-metrics") }}
            - name: CLEATD_LISTEN_METRICS
              value: ":2382"
            {{- end }}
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
            {{- range $name, $value := $settings }}
            - name: CLEATD_{{ $name | upper | replace "-" "_" }}
              value: {{ include "cleat.setting" $value | quote }}
            {{- end }}
{{- end }}

{{- define "cleat.mounts" }}
{{- $outside := include "cleat.outside" . | fromJson }}
{{- $identity := .Values.backupWebIdentity | default dict }}
{{- $projected := or $identity.roleARN $identity.audience }}
            - { name: data, mountPath: /var/lib/cleat }
            - { name: socket, mountPath: /run/cleat }
            - { name: scratch, mountPath: /tmp }
            - { name: cluster-token, mountPath: /run/secrets/cleat, readOnly: true }
            {{- if .Values.backupClaim }}
            - { name: backups, mountPath: /var/backups/cleat }
            {{- end }}
            {{- if .Values.backupSecret }}
            - { name: backup, mountPath: /run/secrets/backup, readOnly: true }
            {{- end }}
            {{- if $projected }}
            - { name: backup-identity, mountPath: /run/secrets/backup-identity, readOnly: true }
            {{- end }}
            {{- range $name, $_ := $outside.volumes }}{{/* The kubelet would not update a subPath. */}}
            - { name: {{ $name }}, mountPath: /run/secrets/{{ $name }}, readOnly: true }
            {{- end }}
{{- end }}

{{- define "cleat.volumes" }}
{{- $outside := include "cleat.outside" . | fromJson }}
{{- $identity := .Values.backupWebIdentity | default dict }}
{{- $projected := or $identity.roleARN $identity.audience }}
        - name: socket
          emptyDir: { medium: Memory }
        - name: scratch # on a disk: cleatctl undo --from needs three times the data
          {{- .Values.scratchVolume | default (dict "emptyDir" dict) | toYaml | nindent 10 }}
        - name: cluster-token
          secret: { secretName: {{ include "cleat.tokenSecret" . }}, defaultMode: 0440 }
        {{- with .Values.backupClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ quote . }} }
        {{- end }}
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
{{- end }}
