# SPDX-License-Identifier: Apache-2.0
#
# Three members in Kubernetes. They need a Secret first:
#   kubectl create secret generic cleat-cluster-token --from-literal=token="$(openssl rand -base64 32)"
# In another namespace than default, name it in the RoleBinding, too.
#
# make chart rendered this file from the chart with the SHA-256
# a8db13abc32a2073d248a847689a211ac8b96345b4ff38e5159b47cadf93349b

---
# Source: cleat/templates/service.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cleat
  labels:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: cleat
      app.kubernetes.io/instance: cleat
---
# Source: cleat/templates/access.yaml
# A member asks whether its StatefulSet has been scaled down.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cleat
  labels:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
---
# Source: cleat/templates/access.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cleat
  labels:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [cleat]
    verbs: [get]
---
# Source: cleat/templates/access.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cleat
  labels:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: cleat }
subjects:
  - { kind: ServiceAccount, name: cleat, namespace: "default" }
---
# Source: cleat/templates/service.yaml
# It gives each member a name. Members need the names of others that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: cleat
  labels:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
    - { name: ca, port: 2381 }
    - { name: metrics, port: 2382 }
---
# Source: cleat/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cleat
  labels:
    app.kubernetes.io/name: cleat
    app.kubernetes.io/instance: cleat
spec:
  replicas: 3
  serviceName: cleat
  podManagementPolicy: Parallel # new members wait for one another
  selector:
    matchLabels:
      app.kubernetes.io/name: cleat
      app.kubernetes.io/instance: cleat
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cleat
        app.kubernetes.io/instance: cleat
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: scratch
    spec:
      serviceAccountName: cleat
      terminationGracePeriodSeconds: 3600
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor # or a tainted node counts as one with room
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: cleat
              app.kubernetes.io/instance: cleat
        - topologyKey: topology.kubernetes.io/zone # any constraint turns off the scheduler's own for zones
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway # nodes may have no zone, and a volume may bind its pod to one
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: cleat
              app.kubernetes.io/instance: cleat
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: cleatd
          image: ghcr.io/cleatd/cleat:0.2.0
          env:
            - name: CLEATD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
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
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: ca, containerPort: 2381 }
            - { name: metrics, containerPort: 2382 }
          lifecycle:
            preStop: # also waits while the quorum needs this member
              exec: { command: [cleatctl, member, leave, --scaled-down, --command-timeout, 3590s] }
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
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 512Mi
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/cleat }
            - { name: socket, mountPath: /run/cleat }
            - { name: scratch, mountPath: /tmp }
            - { name: cluster-token, mountPath: /run/secrets/cleat, readOnly: true }
      volumes:
        - name: socket
          emptyDir: { medium: Memory }
        - name: scratch # on a disk: cleatctl undo --from needs three times the data
          emptyDir: {}
        - name: cluster-token
          secret: { secretName: cleat-cluster-token, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 8Gi } }
