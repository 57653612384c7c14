# SPDX-License-Identifier: Apache-2.0
#
# Restores a backup into the first volume of ../cleat.yaml. Follow docs/operate/restore-helm.md:
# without its other steps, you get two clusters. Edit the command, and add the variables and
# volumes with which your members reach their backups.
#
# make chart rendered this file from the chart with the SHA-256
# a8db13abc32a2073d248a847689a211ac8b96345b4ff38e5159b47cadf93349b

---
# Source: cleat/templates/restore.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: cleat-restore
  labels:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: # not those by which the Service selects members
        app.kubernetes.io/name: cleat-restore
        app.kubernetes.io/instance: cleat
    spec:
      restartPolicy: Never
      serviceAccountName: cleat
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: restore
          image: ghcr.io/cleatd/cleat:0.2.0
          command:
            - cleatd
            - restore
            - "s3://backups/cleat"
            - --discard # the old member moves to kept/
            - --identity=/run/secrets/restore-identity/identity.txt
            - --cluster-key=/run/secrets/restore-key/cluster-key.age
            - --passphrase-file=/run/secrets/restore-key/passphrase.txt
          env:
            - name: CLEATD_NAME
              value: cleat-0
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: CLEATD_ADVERTISE
              value: $(CLEATD_NAME).cleat.$(NAMESPACE).svc
            - name: CLEATD_JOIN # the first founds the cluster when the others are new, too
              value: cleat-0.cleat.$(NAMESPACE).svc:2380,cleat-1.cleat.$(NAMESPACE).svc:2380,cleat-2.cleat.$(NAMESPACE).svc:2380
            - name: CLEATD_CLUSTER_TOKEN_FILE
              value: /run/secrets/cleat/token
            - name: CLEATD_ON_REMOVAL # its volume is used again when the set is scaled up
              value: rejoin
            - name: CLEATD_LISTEN_METRICS
              value: ":2382"
            - name: AWS_ACCESS_KEY_ID
              valueFrom: { secretKeyRef: { name: cleat-backup, key: AWS_ACCESS_KEY_ID } }
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: { secretKeyRef: { name: cleat-backup, key: AWS_SECRET_ACCESS_KEY } }
            - name: SSL_CERT_DIR # in place of the public CAs, if there is a ca.crt
              value: /run/secrets/backup
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/cleat }
            - { name: socket, mountPath: /run/cleat }
            - { name: scratch, mountPath: /tmp }
            - { name: cluster-token, mountPath: /run/secrets/cleat, readOnly: true }
            - { name: backup, mountPath: /run/secrets/backup, readOnly: true }
            - { name: restore-identity, mountPath: /run/secrets/restore-identity, readOnly: true }
            - { name: restore-key, mountPath: /run/secrets/restore-key, readOnly: true }
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-cleat-0 }
        - name: socket
          emptyDir: { medium: Memory }
        - name: scratch # on a disk: cleatctl undo --from needs three times the data
          emptyDir: {}
        - name: cluster-token
          secret: { secretName: cleat-cluster-token, defaultMode: 0440 }
        - name: backup
          secret: { secretName: cleat-backup, defaultMode: 0440, optional: true, items: [{ key: ca.crt, path: ca.crt }] }
        - name: restore-identity
          secret: { secretName: "cleat-restore", defaultMode: 0440 }
        - name: restore-key
          secret: { secretName: "cleat-restore", defaultMode: 0440 }
