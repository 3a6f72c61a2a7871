# The smallest useful RaftCluster: three brokers of one group, each with a volume of 10 GiB from
# the default storage class, and a user. An application finds its keys and addresses in the Secret orders-app.
#
#   kubectl apply -f raftcluster.yaml
#   kubectl wait --for=condition=Ready raftcluster/orders --timeout=2m
apiVersion: raftmq.io/v1alpha1
kind: RaftCluster
metadata:
  name: orders
spec:
  storage:
    size: 10Gi

  # Everything below has a default; what stands behind the comments is an example.
  #
  # replicas: 3                # brokers in each group: 1, 3, 5, 7 or 9
  # mode: MasterSlave          # a master and slaves, without elections; any number of replicas
  # replication: Async         # only with MasterSlave: a message is acknowledged without a slave
  # groups:                    # more groups, more leaders, more throughput; the first one stays
  #   - name: broker-a
  #   - name: broker-b
  # image:
  #   name: registry.example/raftmq:0.7.0
  # tls: {}                    # clients must use TLS; see production.yaml
  # auth: {mode: Disabled}     # clients need no user
  # deletionProtection: true   # it cannot be deleted
  # inheritedMetadata:         # for every object of the cluster
  #   labels: {cost-center: shop}
  # podDisruptionBudget: false # where budgets are forbidden
  # config:                    # keys of RocketMQ's broker.conf
  #   fileReservedTime: "48"
  #   autoCreateTopicEnable: "false"
  # listeners:                 # for clients outside of Kubernetes; status.listeners says where they begin
  #   - name: outside
  #     type: LoadBalancer     # or NodePort
  # grpcListeners:             # the same for gRPC clients, with one load balancer for all groups
  #   - name: outside
  #     type: LoadBalancer
  # sharedListener: {}         # or one load balancer for all groups and both protocols
  # raft:                      # slower for nodes that are far from each other
  #   heartbeatMs: 150
  #   electionTimeoutMinMs: 500
  #   electionTimeoutMaxMs: 1000
  # podTemplate:               # any field of a pod, merged over the operator's
  #   spec:
  #     priorityClassName: messaging
  #     containers:
  #       - name: broker
  #         resources:
  #           requests: {cpu: "1", memory: 2Gi}
  #           limits: {memory: 4Gi}
---
apiVersion: raftmq.io/v1alpha1
kind: RaftUser
metadata:
  name: orders-app
spec:
  clusterRef:
    name: orders
  permissions:
    - topics: ["*"]
      groups: ["*"]
      actions: [Pub, Sub]
