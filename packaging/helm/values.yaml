# docs/operate/kubernetes.md explains these values, with examples.

image:
  # Build the image with packaging/Dockerfile, and push it to your registry.
  repository: quipu
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Number of nodes. An upgrade with a lower number first moves all replicas off the surplus ones.
replicas: 3

# `helm install` creates the cluster. Tools that treat each run as an installation, such as Argo CD, must set this to
# false after their first run.
found: true

# A node fits its caches and buffers to the memory limit, and its threads to the CPU limit.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

storage:
  size: 20Gi
  # Default: the default class of the cluster.
  className: ""

# Settings of all nodes, in the structure of docs/quipu.example.toml. Example: { raft: { sleep_after_ms: 1m } }
settings: {}
# Further variables of the nodes, such as credentials for an object store.
env: []

tls:
  # Without TLS, anybody who reaches a Pod can read, change and delete all logs.
  enabled: true
  # An issuer of cert-manager with a CA for this release alone, such as { kind: Issuer, name: quipu }. Whoever can get
  # certificates from it can become the administrator. Default: the chart makes its own CA.
  issuerRef: {}
  # True if you provide the Secrets RELEASE-nodes and RELEASE-admin yourself.
  existingSecrets: false
  # Further DNS names in the nodes' certificate, for Kafka's clients outside.
  names: []

kafka:
  # A second listener, with one Service for each Pod.
  outside:
    # Address of a node for these clients, such as "kafka-{node}.example.com:9094". Default: no such listener.
    advertise: ""
    type: LoadBalancer
    # For the type NodePort: node N gets the port nodePortBase + N.
    nodePortBase: 31000
    annotations: {}

console:
  ingress:
    # Default: no Ingress.
    host: ""
    className: ""
    # Secret with the certificate for that host.
    tlsSecret: ""
    annotations: {}

monitoring:
  # Creates a ServiceMonitor and the alerts for Prometheus Operator. The metrics, which name logs, are then served on
  # port 7201 without a login.
  enabled: false
  labels: {}

backup:
  # In the form of cron, such as "0 * * * *". Default: no backups.
  schedule: ""
  # A URL such as s3://bucket/quipu, or a directory below /backups.
  store: ""
  # An existing claim, which is mounted at /backups.
  claim: ""
  env: []

# Logs, topics and users, in the structure of `quipu apply`. They are created and changed, and never deleted.
# Example: { topics: { orders: { partitions: 6 } }, users: { billing: { permissions: ["read orders/*"] } } }
definitions: {}
# For each of these users, the name of a Secret whose key `password` has its password.
passwords: {}

placement:
  # True leaves a Pod pending rather than putting two nodes on one machine. Set it in production.
  separateMachines: false
  nodeSelector: {}
  tolerations: []

# Longest time for which a terminating Pod waits until no log needs it for a majority.
stopWaitSeconds: 60
