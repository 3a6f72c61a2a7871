# Number of operators. One of them reconciles at a time, but all publish leaders. With two, clients are sent to the new
# leader at once even if a node with both a leader and an operator fails.
replicaCount: 2

# Image of the operator.
image:
  repository: raftmq-operator
  # Defaults to the version of the chart.
  tag: ""
  # For example sha256:...; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent

# Default image of brokers, for RaftClusters that name none.
brokerImage:
  repository: raftmq
  # Defaults to the version of the chart.
  tag: ""
  digest: ""

# Secrets for pulling the operator's image. Those for brokers are in spec.image.pullSecrets of a RaftCluster.
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

crds:
  # Whether the release installs the definitions of RaftCluster and the other kinds. They are kept on uninstall,
  # because deleting them would delete all such resources.
  enabled: true

# Namespaces to watch; all if empty. With a list, the operator gets Roles instead of a ClusterRole.
watchNamespaces: []

# DNS domain of the Kubernetes cluster, such as cluster.local, for the names in certificates. Defaults to the one in the
# search path of the operator's pod.
clusterDomain: ""

# Enforces spec.deletionProtection of RaftClusters, and protects the definitions, with cluster-wide admission policies.
# With watchNamespaces, they also keep the operator's rights in a namespace that is deleted, until it has finished there.
deletionProtection: true

rbac:
  create: true
  # Adds permissions for RaftMQ's resources to the default roles admin, edit and view.
  aggregateClusterRoles: true

# Permission to get, create, update and delete Secrets, which TLS and users need. A new RaftCluster has both.
secrets:
  enabled: true
  # Only in these namespaces, which must exist. Defaults to all that are watched.
  namespaces: []

serviceAccount:
  create: true
  # Defaults to the full name of the release.
  name: ""
  annotations: {}

# Log filter, such as info or raftmq_operator=debug, and log format: text or json.
logLevel: info
logFormat: text

# Additional arguments and environment variables of the operator.
extraArgs: []
extraEnv: []

# The operator caches every watched object: about 10 MiB, and a little more for each RaftCluster.
resources:
  requests:
    cpu: 20m
    memory: 32Mi
  limits:
    memory: 128Mi

# Complies with the restricted Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# Whether pods leave their user ids to the platform. OpenShift assigns them per namespace and rejects any others. auto:
# if the Kubernetes cluster has OpenShift's API; true; false.
openshift: auto

# These apply to the pod of `helm test` too.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# If empty, operators are spread over nodes where possible.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

# Only created with more than one replica.
podDisruptionBudget:
  enabled: true

metrics:
  # A Service for /metrics.
  service:
    enabled: true
    port: 8080
    annotations: {}
  # PodMonitors for brokers and operators, and a PrometheusRule with alerts.
  prometheus:
    # auto: if the cluster has the definitions of the Prometheus operator; true; false.
    enabled: auto
    # Labels by which your Prometheus selects them, such as release: prometheus.
    labels: {}
    interval: 30s
    # URL of your copy of broker/docs/monitoring.md; each alert links to its section.
    runbooks: ""
    # Drops the label `cluster` when scraping, if it names the Kubernetes cluster in your Thanos, Mimir or Alertmanager.
    dropClusterLabel: false
  # ConfigMaps with dashboards, for the sidecar of the Grafana chart.
  dashboards:
    enabled: false
    # Defaults to the namespace of the release.
    namespace: ""
    labels:
      grafana_dashboard: "1"
    annotations: {}

# Labels for all objects of the chart. They cannot replace app.kubernetes.io/name and app.kubernetes.io/instance.
commonLabels: {}
