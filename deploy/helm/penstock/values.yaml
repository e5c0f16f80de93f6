# The image, built with deploy/docker/Dockerfile.
image:
  repository: penstock
  tag: "" # the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Nodes. Before you lower this number, remove the last ones: `penstock broker decommission 4`.
replicas: 3
# How many of them, the first ones, vote on the metadata: 1, 3 or 5. For more of them later, first run
# `penstock cluster add-voter`, then change this.
voters: 3
# Written to every disk. Never changes. Default: the namespace and the release's name.
clusterId: ""

# Empty disks belong to a new cluster until this time, and to a node that has lost its disk afterwards. Default: one hour
# after `helm install`. Set it if something else than helm applies the chart: 2026-01-31T12:00:00Z
newClusterUntil: ""
# With access control: the first user, who may do everything. The log of the first pod shows its token, once.
administrator: ""

# More settings of the nodes: those of docs/operations/configuration.md, except for addresses.
config:
  limits: {}
  #   store_reserve_bytes: 268435456
  security: {}
  #   access_control: "on"

# TLS. Without it, whoever reaches the pods may read and write everything.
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

# The disk of each node.
storage:
  size: 100Gi
  className: "" # the cluster's default
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 4Gi}

# Before a pod is stopped, it waits until the others can carry on without it, for at most this time.
restart:
  waitSeconds: 300
  # With access control: a secret with the key `token`, of a user who may DESCRIBE the cluster.
  tokenSecret: ""

# How the pods spread over machines and zones: ScheduleAnyway or DoNotSchedule.
spread:
  machines: ScheduleAnyway
  zones: ScheduleAnyway
nodeSelector: {}
tolerations: []
podAnnotations: {}
env: [] # more environment variables

# A mirror that copies another cluster into this one: docs/cli/mirror.md. Needs an image of version 0.12.0 or later.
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
  options: [] # of `penstock mirror run`: [--topics, "orders-*"]
  env: [] # more environment variables, such as PENSTOCK_MIRROR_FROM_TLS_CERTIFICATE
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 1Gi}

# Listen on the pods' IPv6 addresses too. Needs an image of version 0.10.0 or later.
ipv6: false
clusterDomain: cluster.local
