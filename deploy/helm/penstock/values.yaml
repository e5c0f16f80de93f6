# docs/operations/kubernetes.md has the steps for each task.

# The image, built with deploy/docker/Dockerfile.
image:
  repository: penstock
  # Default: the chart's appVersion. Another image must be at least 0.22.0.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Nodes. A lower number is refused while the last ones vote or have replicas.
replicas: 3
# How many of them, the first ones, vote on the metadata: 1, 3 or 5. For more of them later, first run
# `penstock cluster add-voter`, then change this.
voters: 3
# Written to every disk, so an upgrade refuses another one. Default: the namespace and the release's name.
clusterId: ""

# Until this time, the voters found a new cluster if the disks of all nodes are empty, also if all were lost.
# Default: one hour after `helm install`. Set it if something else than helm applies the chart: 2026-01-31T12:00:00Z
newClusterUntil: ""
# With access control: the first user, who may do everything. Its token is in a secret, with the key `token`.
administrator: ""
# Default: `helm install` makes NAME-administrator. Bring your own if something else than helm applies the chart.
administratorSecret: ""

# More settings of the nodes: those of docs/operations/configuration.md, except for addresses.
config:
  limits: {}
  #   store_reserve_bytes: 268435456
  security: {}
  #   access_control: "on"
  #   require_login: true
  #   allow_insecure_listen: true # instead of `tls` and logins: whoever reaches the pods may read and write everything
  # topic_defaults:
  #   retention_ms: 604800000

# TLS. The chart needs both kinds and logins, or config.security.allow_insecure_listen.
tls:
  # For clients of all kinds.
  clients:
    # A secret with tls.crt, tls.key and ca.crt.
    secret: ""
    # Or: cert-manager makes it. {name: my-issuer, kind: ClusterIssuer}
    issuer: {}
  # Between nodes. The issuer may sign others' certificates too, but no others for names of these pods.
  nodes:
    secret: ""
    issuer: {}

# A NetworkPolicy with which only the nodes reach each other's port for peers, and everybody the other ports.
networkPolicy:
  # Default: true with logins and without TLS between nodes. Set false if a policy of your own guards the pods.
  enabled: null

# Access from outside Kubernetes.
outside:
  # One address for gRPC: Publish, Subscribe, queues and administration.
  enabled: false
  host: "" # the name or IPv4 address that clients connect to
  allowInsecure: false # allow it without TLS or access control
  type: LoadBalancer # or NodePort; ClusterIP behind an Ingress
  port: 9094
  kafkaPort: 9092 # only with `pods`
  # These two are only for the type NodePort. If one of them or of those in `pods` is "already allocated", choose ports
  # from 30000 to 30085: Kubernetes gives those to other Services last.
  nodePort: 30094
  kafkaNodePort: 30092
  annotations: {}
  # These three apply to the Services of the pods too.
  externalTrafficPolicy: "" # Local: the nodes see the clients' addresses
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  # An Ingress for `host`, which ends the clients' TLS.
  ingress:
    enabled: false
    className: ""
    port: 443 # where its controller listens
    tlsSecret: "" # default: the controller's certificate
    annotations: {} # those for gRPC behind ingress-nginx are there already
  # A Service for each pod, for clients that need each node: Kafka's, and Python's Producer and Consumer.
  pods:
    enabled: false
    type: "" # default: that above
    host: "" # with {id} for the node's id: penstock-{id}.example.com. For NodePort, `host` above will do
    firstNodePort: 30401 # of node 1; the others follow
    firstKafkaNodePort: 30201
    annotations: {} # {id} is replaced here too

# The disk of each node. The size can grow if the storage class allows it.
storage:
  size: 100Gi
  className: "" # the cluster's default
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 4Gi}

# Before a pod is stopped, it waits until the others can carry on without it, for at most this time.
restart:
  waitSeconds: 300
  # With access control: a secret with the key `token`, of a user who may DESCRIBE the cluster. Default: the
  # administrator's. The upgrade check and the command line in the pods use it too.
  tokenSecret: ""

# A job before each upgrade and rollback. It refuses wrong settings and to strand replicas or voters, and grows the
# volumes. It gets a Role for the StatefulSet and its claims.
upgradeCheck:
  enabled: true
  podAnnotations: {} # such as sidecar.istio.io/inject: "false"
  # For a client certificate, if the nodes require one: PENSTOCK_TLS_CERTIFICATE and PENSTOCK_TLS_KEY.
  env: []
  extraVolumes: []
  extraVolumeMounts: []

# Each node names its host as its `machine`, so that two replicas are never put on one. Three replicas then need three
# machines. Default: true, unless the pods of a release that lacks this share a machine.
machineFromHost: null

# How the pods spread over machines and zones: ScheduleAnyway or DoNotSchedule.
spread:
  machines: ScheduleAnyway
  zones: ScheduleAnyway
topologySpreadConstraints: [] # instead of `spread`. Without a labelSelector, they select the nodes' pods

# For the pods of the nodes.
affinity: {}
podLabels: {}
podAnnotations: {}
env: [] # more environment variables
envFrom: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
extraContainers: []

# For all pods: nodes, mirror, backup and upgrade check.
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Each key replaces the chart's own, and null removes it. Those pass the level `restricted`, as user and group 10001.
podSecurityContext: {}
securityContext: {}

# For all resources. Pods get the labels too.
commonLabels: {}
commonAnnotations: {}

# For nodes, mirror and backup, which never call Kubernetes.
serviceAccount:
  create: false
  name: ""
  annotations: {}
# The Service for clients in Kubernetes.
service:
  annotations: {}
# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  labels: {}
  interval: ""
  tlsConfig: {} # with TLS, `ca` and `serverName` are there already
  relabelings: []
  # With access control: a secret with the key `token`, of a user who may DESCRIBE the cluster. Default: that of `restart`.
  tokenSecret: ""

# A mirror that copies another cluster into this one: docs/cli/mirror.md.
mirror:
  enabled: false
  # The source, as HOST:PORT,...: Kafka, or Penstock.
  fromKafka: ""
  from: ""
  # A secret whose files are put into /etc/penstock/source. For Kafka: kafka.properties, and the files that it names.
  # For Penstock with TLS: ca.crt, and `token` if it has access control.
  sourceSecret: ""
  schemaRegistry: "" # its URL. Its credentials belong into kafka.properties
  # With access control: a secret with the key `token`, of the mirror's user in this cluster.
  tokenSecret: ""
  options: [] # of `penstock mirror run`: [--users, --topics, "orders-*"]
  env: [] # more environment variables, such as PENSTOCK_MIRROR_FROM_TLS_CERTIFICATE
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 1Gi}

# Tiered storage: docs/operations/tiered-storage.md.
tier:
  location: "" # s3://BUCKET/PREFIX, or a folder that extraVolumes and backup.extraVolumes share
  # A secret with the variables of docs/backup.md, such as AWS_ACCESS_KEY_ID. The nodes need only the right to read.
  credentialsSecret: ""

# The service that writes backups to tier.location. Without it, no record leaves the disks.
backup:
  enabled: false
  paused: false # the pod makes no backups, and waits for your commands
  every: 5m
  keep: 3 # the last backups
  keepHours: 24 # also the last backup of so many hours
  keepDays: 14 # also the last backup of so many days
  credentialsSecret: "" # like the nodes', with the rights to list, read, write and delete
  serviceAccountName: "" # for a cloud's role instead of a secret. Default: that of the nodes
  # With access control: a secret with the key `token`, of the service's own user, who is an administrator.
  tokenSecret: ""
  options: [] # more of `penstock backup create`: [--rate, 50M]
  env: [] # more environment variables, such as PENSTOCK_TLS_CERTIFICATE
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 1Gi}

# Listen on the pods' IPv6 addresses too.
ipv6: false
clusterDomain: cluster.local
