# Three members survive the loss of one, five the loss of two. Change it with helm upgrade,
# not with kubectl scale. A single member waits until you run cleatctl init in its pod; for
# throwaway data, settings.init-if-empty: true creates a cluster whenever its volume is empty.
replicas: 3

# The name of the StatefulSet and the Service, with which all other names begin. Empty: the
# release's name, which a chart that depends on this one may use for its own objects.
# Never change it later: the members would get new volumes, and start an empty cluster.
fullnameOverride: ""

# Each release publishes its image under this name. For a build of your own, push the result
# of make image to a registry, and name it here.
image: ghcr.io/cleatd/cleat:0.2.0
imagePullSecrets: []

# Settings of cleatd by their names, such as auto-compaction-retention: 7d. In a value,
# $(CLEATD_NAME) is the name of the pod, and $(NAMESPACE) its namespace. A name that is
# not in settings.txt is an error.
settings: {}

# A Secret with the key "token": 32 random bytes in base64 (openssl rand -base64 32).
# Empty: the chart makes one, and keeps it. Argo CD and others that render the chart
# without the API server need this value, or they make another token each time.
clusterTokenSecret: ""

# Backups are settings too:
#   continuous-backup-to: s3://BUCKET/PREFIX
#   backup-recipients: [age1...]
#
# A Secret for a bucket: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, unless
# settings.backup-s3-credentials names another source, and in ca.crt the CA of a private server.
backupSecret: ""

# For a directory instead: a PersistentVolumeClaim with ReadWriteMany. The pods mount it at
# /var/backups/cleat, which continuous-backup-to then names.
backupClaim: ""

# Restores a backup into the first volume while replicas is 0. Follow docs/operate/restore-helm.md.
#   from: s3://BUCKET/PREFIX, or /var/backups/cleat
#   at: a time (in UTC unless it has an offset) or a revision; default: the latest
#   identitySecret: a Secret with identity.txt, if the backup is encrypted
#   clusterKeySecret: a Secret with cluster-key.age and passphrase.txt, if the volume lacks the key
restore: {}

# For settings.backup-s3-credentials: web-identity. With a roleARN or an audience, the pods get
# a projected token of their service account. Leave it empty if a webhook injects the token.
backupWebIdentity:
  roleARN: ""
  audience: "" # empty: sts.amazonaws.com
  stsEndpoint: "" # empty: Amazon's for a bucket there, otherwise settings.backup-s3-endpoint

# Such as eks.amazonaws.com/role-arn, for the webhook of EKS.
serviceAccountAnnotations: {}

# For the pods of the members and of a restore, such as sidecar.istio.io/inject: "false".
# A restore cannot finish beside an injected sidecar that keeps running.
podAnnotations: {}

# Users whose certificates are kept in Secrets, which the chart makes. Programs mount
# them. An entry is {user: app}, or {user: app, namespace: shop, secret: cleat-app}. The
# default Secret is NAME-USER in lower case, with dashes for other characters.
clients: []

# Outside CAs whose certificates clients may use. An entry is {secret: NAME} or
# {configMap: NAME}, with key (default: ca.crt) and users, the patterns of the setting
# trusted-ca-users (default: every common name but root). A wildcard never gives the role root.
trustedCAs: []

# Their revocation lists: {secret: NAME} or {configMap: NAME}, with key (default: ca.crl).
clientCRL: {}

# A Secret with tls.crt and tls.key: the outside certificate that the client port serves.
serverSecret: ""

storage:
  size: 8Gi # to change it later, see "Enlarge the volumes" in docs/start/helm.md
  className: "" # empty: the default class

# The volume at /tmp, where cleatctl undo --from needs three times the data. Empty: an emptyDir
# on the node's disk. If that is small, use {ephemeral: {volumeClaimTemplate: ...}}.
scratchVolume: {}

resources:
  requests: { cpu: 250m, memory: 512Mi }
  limits: { memory: 2Gi } # of which a member uses 90 %

# Prometheus Operator scrapes the members.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# A pod that is deleted while another member is down keeps running for at most this long,
# if the quorum needs it. Other pods stop at once.
terminationGracePeriodSeconds: 3600

# true: pods run as user and group 65532. false: the platform assigns both, and an fsGroup.
# auto: false on OpenShift, unless the release already runs as 65532 there.
fixedUser: auto

# Members are spread evenly over the nodes whose taints they tolerate, in any case,
# and over their zones where the scheduler can.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
