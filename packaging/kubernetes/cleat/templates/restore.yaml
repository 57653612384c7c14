{{- /*
A restore takes three upgrades: stop the members, restore the first volume, start them.

No member's pod ever restores, so neither a restart nor a lost volume repeats a restore. The
Job runs once: it has no retries, and as a hook it is no part of a rollback. The value restore
is valid only without members, so it cannot be forgotten in a release that serves.

The other volumes still hold a majority of the old cluster, which would serve beside the new
one. They may also have its last writes, so only the administrator deletes them, after reading
the Job's log. The start is refused while the first volume and another are both older than
the last restore. The Job shows when that was, and after its deletion restored.yaml does. The
checks that use lookup see nothing if the chart is rendered without the API server.
*/ -}}
{{- $release := include "cleat.name" . }}
{{- $name := printf "%s-restore" $release }}
{{- $first := printf "data-%s-0" $release }}
{{- $kubectl := printf "kubectl -n %s" .Release.Namespace }}
{{- $restore := .Values.restore | default dict }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $release }}

{{- if and $restore (int .Values.replicas) }}
{{- fail "restore needs replicas=0; after the restore, start the members with --set replicas=N,restore=null" }}
{{- end }}

{{- if and (not (dig "spec" "replicas" 0 $set)) (int .Values.replicas) }}
{{- $restored := dig "metadata" "creationTimestamp" "" (lookup "v1" "ConfigMap" .Release.Namespace (printf "%sd" $name)) }}
{{- with lookup "batch/v1" "Job" .Release.Namespace $name }}
{{- if not (dig "status" "succeeded" 0 .) }}
{{- fail (printf "the Job %s has not succeeded: wait for it, or repeat the restore; if %s logs job/%s shows that it refused the backup, delete the Job to start the old cluster" $name $kubectl $name) }}
{{- end }}
{{- $restored = .metadata.creationTimestamp }}
{{- end }}
{{- if $restored }}
{{- $old := list }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if and (regexMatch (printf "^data-%s-[0-9]+$" (regexQuoteMeta $release)) .metadata.name) (le .metadata.creationTimestamp $restored) }}
{{- $old = append $old .metadata.name }}
{{- end }}
{{- end }}
{{- if and (has $first $old) (without $old $first) }}
{{- fail (printf "%s is restored, but other volumes would start the old cluster beside it: run %s delete pvc %s; or to go back to the old cluster, if those are a majority of it, delete only %s" $first $kubectl (without $old $first | join " ") $first) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $restore }}
{{- if or (dig "spec" "replicas" 0 $set) (dig "status" "replicas" 0 $set) }}
{{- fail "members still run, and the backup may lack their last writes: upgrade with only replicas=0 first, and wait until their pods are gone" }}
{{- end }}
{{- if and (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "") (not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $first)) }}
{{- fail (printf "there is no volume %s to restore into: start the members once without restore, which creates it" $first) }}
{{- end }}
{{- with lookup "batch/v1" "Job" .Release.Namespace $name }}
{{- if not (dig "status" "failed" 0 .) }}
{{- fail (printf "the Job %s runs or has succeeded: start the members with --set replicas=N,restore=null, or to restore again, run %s delete job %s" $name $kubectl $name) }}
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- include "cleat.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: # not those by which the Service selects members
        app.kubernetes.io/name: cleat-restore
        app.kubernetes.io/instance: {{ $release }}
      {{- with include "cleat.podAnnotations" . | fromJson }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $release }}
      {{- include "cleat.placement" . }}
      {{- include "cleat.podSecurity" . }}
      containers:
        - name: restore
          image: {{ .Values.image }}
          command:
            - cleatd
            - restore
            - {{ quote $restore.from }}
            - --discard # the old member moves to kept/
            {{- if hasKey $restore "at" }}
            - {{ printf "--at=%s" (include "cleat.setting" $restore.at) | quote }}
            {{- end }}
            {{- if $restore.identitySecret }}
            - --identity=/run/secrets/restore-identity/identity.txt
            {{- end }}
            {{- if $restore.clusterKeySecret }}
            - --cluster-key=/run/secrets/restore-key/cluster-key.age
            - --passphrase-file=/run/secrets/restore-key/passphrase.txt
            {{- end }}
          env:
            - name: CLEATD_NAME
              value: {{ $release }}-0
            {{- include "cleat.env" . }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            {{- include "cleat.mounts" . }}
            {{- if $restore.identitySecret }}
            - { name: restore-identity, mountPath: /run/secrets/restore-identity, readOnly: true }
            {{- end }}
            {{- if $restore.clusterKeySecret }}
            - { name: restore-key, mountPath: /run/secrets/restore-key, readOnly: true }
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: {{ $first }} }
        {{- include "cleat.volumes" . }}
        {{- with $restore.identitySecret }}
        - name: restore-identity
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- with $restore.clusterKeySecret }}
        - name: restore-key
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
{{- end }}
