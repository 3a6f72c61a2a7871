apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftclusters.raftmq.io
spec:
  group: raftmq.io
  names:
    categories:
    - mq
    kind: RaftCluster
    plural: raftclusters
    shortNames:
    - raft
    singular: raftcluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Groups that have a leader, out of all groups
      jsonPath: .status.summary.leaders
      name: Leaders
      type: string
    - description: Brokers that have caught up, out of all brokers
      jsonPath: .status.summary.members
      name: Members
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - description: The pods of the leaders
      jsonPath: .status.summary.leading
      name: Leading
      priority: 1
      type: string
    - description: What clients set as namesrvAddr
      jsonPath: .status.nameServer
      name: Name-Server
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A cluster of RocketMQ-compatible brokers, replicated by Raft.
        properties:
          spec:
            description: 'A RocketMQ-compatible message broker whose commit log is a Raft log: one or more groups of brokers, each of which replaces a failed leader automatically.'
            properties:
              admissionCheck:
                default: true
                description: Before it stops a broker or changes the template of its pod, the operator checks that Kubernetes will admit the new pod. Set it to false only where a rule refuses the operator's dry run, but not the pods of StatefulSets.
                type: boolean
              auth:
                description: Users and permissions. `{}` refuses every request without a user that may make it. A running cluster gets there step by step. When absent, a new cluster has mode `Enforcing`, and one with volumes keeps its mode.
                nullable: true
                properties:
                  mode:
                    default: Enforcing
                    description: '`Enforcing`: a request needs a user with the permission for it. `Audit`: what would be refused is only logged and counted. `Disabled` turns authentication off again.'
                    enum:
                    - Disabled
                    - Audit
                    - Enforcing
                    type: string
                type: object
              backup:
                description: Continuous backup to object storage, from which the cluster can be restored to any moment. The archive stays when the RaftCluster is deleted. A change restarts the brokers, one after the other.
                nullable: true
                properties:
                  allowUnencrypted:
                    description: Archives without a key, although whoever can read the bucket then has the secrets of the users.
                    type: boolean
                  credentialsSecretName:
                    description: Secret with the credentials for the bucket, under names such as `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Its `ca.crt` is trusted for the endpoint. When absent, the brokers use the workload identity of their ServiceAccount. A change of its content does not restart brokers.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  encryptionKeySecretName:
                    description: 'Secret whose entry `keys` has one key of 32 bytes in base64 on each line. The first encrypts, and all decrypt. Keep a copy outside of Kubernetes: nothing can be restored without it. A cluster with users begins no archive without it, unless `allowUnencrypted` is true.'
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  retentionHours:
                    default: 168
                    description: 'How far back a restore can go. Backups are kept for as long as they say. Unit: hours.'
                    format: int32
                    maximum: 87840.0
                    minimum: 1.0
                    type: integer
                  url:
                    description: '`s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX`, or `file:///FOLDER` on a shared volume that `podTemplate` mounts. Options follow a question mark: `s3://b/p?endpoint=https://s3.example&region=eu`.'
                    maxLength: 1024
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'url must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///FOLDER; the address of a server is an option: s3://BUCKET/PREFIX?endpoint=https://HOST'
                      rule: self.matches('^((s3|gs|az)://[^/?[:space:]]|file:///)[^[:space:]]*$')
                    - message: 'url must not contain credentials: put them into a Secret, and name it in credentialsSecretName'
                      rule: '!self.matches(''(?i)://[^/?]*:[^/?]*@|[?&][a-z_]*(secret|token|password|(access|account|master|sas)_key)='')'
                required:
                - url
                type: object
              balanceLeaders:
                default: true
                description: 'With several groups: moves leaders until they are spread over nodes and zones. One at a time, and only while every broker is healthy and nothing else is changing. It has no effect in mode `MasterSlave`.'
                type: boolean
              config:
                additionalProperties:
                  maxLength: 1024
                  type: string
                description: Keys of RocketMQ's broker.conf, such as `fileReservedTime` or `flushDiskType`. Values are strings. Some keys take effect while brokers run; for the others, the brokers restart one after the other, the leader last. Condition ConfigApplied names the brokers that do not have the newest values yet.
                maxProperties: 128
                type: object
                x-kubernetes-validations:
                - message: 'a key of config must be a key of RocketMQ''s broker.conf: letters and digits only'
                  rule: self.all(key, key.matches('^[A-Za-z][A-Za-z0-9]*$'))
                - message: a value of config must not contain a line break
                  rule: self.all(key, !self[key].contains('\n') && !self[key].contains('\r'))
                - messageExpression: '''remove from config what the operator sets itself:'' + (''bindAddress'' in self ? '' bindAddress'' : '''') + (''brokerClusterName'' in self ? '' brokerClusterName'' : '''') + (''brokerIP1'' in self ? '' brokerIP1'' : '''') + (''brokerIP2'' in self ? '' brokerIP2'' : '''') + (''brokerId'' in self ? '' brokerId'' : '''') + (''brokerName'' in self ? '' brokerName'' : '''') + (''brokerRole'' in self ? '' brokerRole'' : '''') + (''dLegerGroup'' in self ? '' dLegerGroup'' : '''') + (''dLegerPeers'' in self ? '' dLegerPeers'' : '''') + (''dLegerSelfId'' in self ? '' dLegerSelfId'' : '''') + (''embeddedNamesrvPort'' in self ? '' embeddedNamesrvPort'' : '''') + (''enableDLegerCommitLog'' in self ? '' enableDLegerCommitLog'' : '''') + (''externalListeners'' in self ? '' externalListeners'' : '''') + (''haListenPort'' in self ? '' haListenPort'' : '''') + (''haMasterAddress'' in self ? '' haMasterAddress'' : '''') + (''httpBindAddress'' in self ? '' httpBindAddress'' : '''') + (''httpPort'' in self ? '' httpPort'' : '''') + (''leaderPort'' in self ? '' leaderPort'' : '''') + (''leaderServiceAddress'' in self ? '' leaderServiceAddress'' : '''') + (''listenPort'' in self ? '' listenPort'' : '''') + (''namesrvAddr'' in self ? '' namesrvAddr'' : '''') + (''portKeeper'' in self ? '' portKeeper'' : '''') + (''raftBindAddress'' in self ? '' raftBindAddress'' : '''') + (''raftElectionTimeoutMaxMs'' in self ? '' raftElectionTimeoutMaxMs'' : '''') + (''raftElectionTimeoutMinMs'' in self ? '' raftElectionTimeoutMinMs'' : '''') + (''raftFormGroup'' in self ? '' raftFormGroup'' : '''') + (''raftHeartbeatIntervalMs'' in self ? '' raftHeartbeatIntervalMs'' : '''') + (''raftOnlySurvivor'' in self ? '' raftOnlySurvivor'' : '''') + (''raftPort'' in self ? '' raftPort'' : '''') + (''restoreInto'' in self ? '' restoreInto'' : '''') + (''storePathCommitLog'' in self ? '' storePathCommitLog'' : '''') + (''storePathRootDir'' in self ? '' storePathRootDir'' : '''') + '' (timing: spec.raft)'''
                  rule: '!(''bindAddress'' in self) && !(''brokerClusterName'' in self) && !(''brokerIP1'' in self) && !(''brokerIP2'' in self) && !(''brokerId'' in self) && !(''brokerName'' in self) && !(''brokerRole'' in self) && !(''dLegerGroup'' in self) && !(''dLegerPeers'' in self) && !(''dLegerSelfId'' in self) && !(''embeddedNamesrvPort'' in self) && !(''enableDLegerCommitLog'' in self) && !(''externalListeners'' in self) && !(''haListenPort'' in self) && !(''haMasterAddress'' in self) && !(''httpBindAddress'' in self) && !(''httpPort'' in self) && !(''leaderPort'' in self) && !(''leaderServiceAddress'' in self) && !(''listenPort'' in self) && !(''namesrvAddr'' in self) && !(''portKeeper'' in self) && !(''raftBindAddress'' in self) && !(''raftElectionTimeoutMaxMs'' in self) && !(''raftElectionTimeoutMinMs'' in self) && !(''raftFormGroup'' in self) && !(''raftHeartbeatIntervalMs'' in self) && !(''raftOnlySurvivor'' in self) && !(''raftPort'' in self) && !(''restoreInto'' in self) && !(''storePathCommitLog'' in self) && !(''storePathRootDir'' in self)'
              deletionProtection:
                default: false
                description: When true, the API server refuses to delete this RaftCluster, by an admission policy of the operator's chart. It is still deleted together with its namespace.
                type: boolean
              existingNameServers:
                description: Name servers that exist already, such as RocketMQ's. The brokers register there too, so that clients keep their `namesrvAddr`. A change restarts the brokers, one after the other.
                nullable: true
                properties:
                  addresses:
                    description: '`HOST:PORT` of each.'
                    items:
                      maxLength: 259
                      pattern: ^[^\s;,]+:[0-9]{1,5}$
                      type: string
                    maxItems: 16
                    minItems: 1
                    type: array
                    x-kubernetes-list-type: set
                  clusterName:
                    description: The `brokerClusterName` under which the brokers appear there. Defaults to the name of this cluster.
                    maxLength: 127
                    minLength: 1
                    nullable: true
                    pattern: ^[A-Za-z0-9][-._A-Za-z0-9]*$
                    type: string
                  listener:
                    description: One of `spec.listeners`, whose addresses are registered, for clients outside of Kubernetes. When absent, clients get addresses that work only inside.
                    maxLength: 11
                    minLength: 1
                    nullable: true
                    type: string
                required:
                - addresses
                type: object
              groups:
                default:
                - name: broker-a
                description: Raft groups. Each has its own leader, queues and volumes; RocketMQ calls a group a broker name. Topics are spread over all groups. Groups can be added, and removed once they are drained. The first group cannot be removed, because its pods are the name servers.
                items:
                  description: A Raft group.
                  properties:
                    brokerName:
                      description: The broker name, if it must be one that `name` cannot be, such as that of the RocketMQ group `RaftNode00` that is imported. It cannot be changed.
                      maxLength: 127
                      minLength: 1
                      nullable: true
                      pattern: ^[A-Za-z0-9][-._A-Za-z0-9]*$
                      type: string
                    drain:
                      description: When true, the group takes no new messages, and consumers finish those that it has. Producers are directed to other groups first. Once `status.groups` says `Drained`, the group may be removed. False puts it back into service.
                      type: boolean
                    name:
                      description: 'Name of the group: RocketMQ''s broker name, and part of the names of its pods.'
                      maxLength: 20
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: a group name must begin with a letter and have only lower case letters, digits and '-'
                        rule: self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'the brokerName of a group cannot be changed: consumers keep their offsets under it'
                    rule: has(self.brokerName) == has(oldSelf.brokerName) && (!has(self.brokerName) || self.brokerName == oldSelf.brokerName)
                maxItems: 32
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'the first group must stay first: its pods are the name servers; append new groups'
                  rule: self[0].name == oldSelf[0].name
              grpcListeners:
                description: Listeners for gRPC clients outside of Kubernetes. Each is one Service, however many groups there are. `status.grpcListeners` has their endpoints. A change does not restart brokers.
                items:
                  description: Access for gRPC clients outside of Kubernetes, through one Service for all groups.
                  properties:
                    annotations:
                      additionalProperties:
                        maxLength: 4096
                        type: string
                      description: Annotations of its Service, for example to make the load balancer of a cloud internal.
                      maxProperties: 64
                      type: object
                      x-kubernetes-validations:
                      - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                        rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                    host:
                      description: Name or address by which clients reach the nodes or the load balancer, without a port. It goes into the status and, with `tls`, into the certificate.
                      maxLength: 253
                      minLength: 1
                      nullable: true
                      type: string
                      x-kubernetes-validations:
                      - message: host must be a name or an address without a port, such as mq.example
                        rule: self.matches('^[-A-Za-z0-9.]+$') || self.matches('^([0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f]{0,4}$')
                    loadBalancerSourceRanges:
                      description: Address ranges from which a load balancer accepts clients, such as `192.0.2.0/24`. When absent, it accepts all; without users, so do the brokers.
                      items:
                        maxLength: 64
                        minLength: 1
                        type: string
                      maxItems: 100
                      type: array
                    name:
                      description: Name of the listener. The name of its Service ends with it.
                      maxLength: 11
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: 'a listener name must begin with a letter, have only lower case letters and digits, and not be leader, namesrv or peers: it becomes part of the names of Services'
                        rule: self.matches('^[a-z][a-z0-9]*$') && !(self in ['leader', 'namesrv', 'peers'])
                    nodePort:
                      description: 'With type NodePort: the port on the nodes.'
                      format: int32
                      maximum: 65535.0
                      minimum: 1.0
                      nullable: true
                      type: integer
                    port:
                      default: 8081
                      description: Port of the load balancer. On the nodes, Kubernetes chooses a free port, unless `nodePort` does.
                      format: int32
                      maximum: 65535.0
                      minimum: 1.0
                      type: integer
                    type:
                      description: Type of its Service.
                      enum:
                      - NodePort
                      - LoadBalancer
                      type: string
                  required:
                  - name
                  - type
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'loadBalancerSourceRanges is for listeners of type LoadBalancer: node ports are open to everyone who can reach the nodes'
                  rule: self.all(one, one.type == 'LoadBalancer' || !has(one.loadBalancerSourceRanges))
              hibernate:
                default: false
                description: When true, all brokers are stopped and every volume is kept, even if `storage.whenScaled` is `Delete`. When it is false again, they continue with their data.
                type: boolean
              image:
                description: Image of the brokers.
                properties:
                  name:
                    description: Full name with tag or digest. Defaults to the image that the operator was installed with.
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: image.name must be an image name without spaces, such as registry.example/raftmq:0.7.0
                      rule: self.matches('^[^ \t\n]+$')
                  pullPolicy:
                    description: When a node pulls an image.
                    enum:
                    - Always
                    - IfNotPresent
                    - Never
                    nullable: true
                    type: string
                  pullSecrets:
                    description: Names of Secrets for pulling the image.
                    items:
                      maxLength: 253
                      minLength: 1
                      type: string
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: set
                type: object
              inheritedMetadata:
                description: Labels and annotations of every object of this cluster, including pods, volume claims and Secrets. A change restarts the brokers, one after the other.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 4096
                      type: string
                    description: Additional annotations. Those that other fields set take precedence.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                      rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                  labels:
                    additionalProperties:
                      maxLength: 4096
                      type: string
                    description: Additional labels. Those of the operator, of `storage` and of `podTemplate` take precedence.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                      rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                type: object
              ipFamilyPolicy:
                default: SingleStack
                description: IP families of the Services for clients, as in a Service. `SingleStack` is the first family of the Kubernetes cluster, IPv4 or IPv6. A change may restart the brokers, one after the other.
                enum:
                - SingleStack
                - PreferDualStack
                - RequireDualStack
                type: string
              listeners:
                description: Listeners for clients outside of Kubernetes. Clients inside do not need them. `status.listeners` has what outside clients set as namesrvAddr. A change does not restart brokers.
                items:
                  description: Access for clients outside of Kubernetes.
                  properties:
                    annotations:
                      additionalProperties:
                        maxLength: 4096
                        type: string
                      description: Annotations of its Services, for example to make the load balancer of a cloud internal, or for a DNS controller that gives it a name.
                      maxProperties: 64
                      type: object
                      x-kubernetes-validations:
                      - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                        rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                    host:
                      description: Name or address by which clients reach the nodes or the load balancer, without a port. `{group}` is replaced with the name of the group. Defaults to the addresses of the nodes that brokers run on, or to that of the load balancer.
                      maxLength: 253
                      minLength: 1
                      nullable: true
                      type: string
                      x-kubernetes-validations:
                      - message: host must be a name or an address without a port, such as mq.example or {group}.mq.example
                        rule: self.matches('^([-A-Za-z0-9.]|[{]group[}])+$') || self.matches('^([0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f]{0,4}$')
                    loadBalancerSourceRanges:
                      description: Address ranges from which a load balancer accepts clients, such as `192.0.2.0/24`. When absent, it accepts all; without users, so do the brokers.
                      items:
                        maxLength: 64
                        minLength: 1
                        type: string
                      maxItems: 100
                      type: array
                    name:
                      description: Name of the listener. The names of its Services end with it.
                      maxLength: 11
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: 'a listener name must begin with a letter, have only lower case letters and digits, and not be leader, namesrv or peers: it becomes part of the names of Services'
                        rule: self.matches('^[a-z][a-z0-9]*$') && !(self in ['leader', 'namesrv', 'peers'])
                    nodePorts:
                      additionalProperties:
                        format: int32
                        maximum: 65000.0
                        minimum: 1.0
                        type: integer
                      description: 'With type NodePort, by name of a group: the first of its ten ports on the nodes. That one leads to the leader, and the following ones to each broker.'
                      maxProperties: 32
                      type: object
                    port:
                      default: 10921
                      description: Port of the brokers for this listener; they also use the port below it. A load balancer has the leader on the same port, and each broker on one of those that follow. On the nodes, Kubernetes chooses free ports, unless `nodePorts` does.
                      format: int32
                      maximum: 65000.0
                      minimum: 1025.0
                      type: integer
                      x-kubernetes-validations:
                      - message: 'brokers already use these ports: 5557, 5558, 9876, 9877, 10909, 10910, 10911, 10912, 40911, 40912'
                        rule: '!(self in [5557, 5558, 9876, 9877, 10909, 10910, 10911, 10912, 40911, 40912])'
                    type:
                      description: How clients outside reach the brokers.
                      enum:
                      - NodePort
                      - LoadBalancer
                      type: string
                  required:
                  - name
                  - type
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'each listener needs a port of its own, and the one below it: by these, brokers know which listener a client uses, and whether it looks for the leader'
                  rule: self.all(one, self.exists_one(other, other.port == one.port || other.port + 1 == one.port))
                - message: 'loadBalancerSourceRanges is for listeners of type LoadBalancer: node ports are open to everyone who can reach the nodes'
                  rule: self.all(one, one.type == 'LoadBalancer' || !has(one.loadBalancerSourceRanges))
              mode:
                default: Raft
                description: '`Raft`: the brokers of a group elect a leader, and a new one when it fails. `MasterSlave`: each group has a master, at first its pod 0, and slaves that copy it; when the master fails, you choose the slave that replaces it. It cannot be changed.'
                enum:
                - Raft
                - MasterSlave
                type: string
              nameServer:
                default:
                  mode: Embedded
                description: Where clients find the brokers.
                properties:
                  mode:
                    default: Embedded
                    description: '`Embedded`: inside the brokers of the first group, behind one Service.'
                    enum:
                    - Embedded
                    type: string
                type: object
              networkPolicy:
                description: Limits who may reach the brokers, by a NetworkPolicy for each group. `{}` leaves the ports for clients open and closes the others. The network plugin of the Kubernetes cluster must enforce such policies. When absent, there are none.
                nullable: true
                properties:
                  clients:
                    description: Who may send, consume and query the name servers. When absent, everybody.
                    items:
                      minProperties: 1
                      properties:
                        ipBlock:
                          properties:
                            cidr:
                              type: string
                            except:
                              items:
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                          x-kubernetes-map-type: atomic
                        podSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                          x-kubernetes-map-type: atomic
                      type: object
                    maxItems: 64
                    minItems: 1
                    type: array
                  http:
                    description: Who may reach the HTTP port with metrics, the console and the admin service, such as Prometheus. When absent, nobody else.
                    items:
                      minProperties: 1
                      properties:
                        ipBlock:
                          properties:
                            cidr:
                              type: string
                            except:
                              items:
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                          x-kubernetes-map-type: atomic
                        podSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                          x-kubernetes-map-type: atomic
                      type: object
                    maxItems: 64
                    minItems: 1
                    type: array
                type: object
              paused:
                default: false
                description: 'When true, the operator changes nothing in this cluster, but still publishes leaders and applies `storage.whenDeleted: Retain`.'
                type: boolean
              podDisruptionBudget:
                default: true
                description: A PodDisruptionBudget for each group, so that the drain of a node takes one broker at a time. Set it to false where budgets are forbidden; drains may then stop several brokers at once.
                type: boolean
              podTemplate:
                description: 'Merged into the pods that the operator builds, as a strategic merge patch: containers, volumes and environment variables by name, and `null` removes a field. The container of the broker is called `broker`.'
                nullable: true
                properties:
                  metadata:
                    description: Labels and annotations of the pods.
                    nullable: true
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 4096
                          type: string
                        description: Additional annotations.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                          rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                      labels:
                        additionalProperties:
                          maxLength: 4096
                          type: string
                        description: Additional labels. Those of the operator cannot be replaced.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                          rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                    type: object
                  spec:
                    description: Any field of a pod's `spec`.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
              portKeeper:
                default: true
                description: A small second container in each pod keeps the port open on which clients look for the leader, so that no send is refused while the process of a leader restarts. Set it to false for an image whose brokers are too old to support it.
                type: boolean
              raft:
                default:
                  electionTimeoutMaxMs: 375
                  electionTimeoutMinMs: 225
                  heartbeatMs: 75
                description: Timing of leader election.
                properties:
                  electionTimeoutMaxMs:
                    default: 375
                    description: 'Longest time without a heartbeat after which a broker asks for votes. Unit: ms.'
                    format: int32
                    maximum: 120000.0
                    minimum: 10.0
                    type: integer
                  electionTimeoutMinMs:
                    default: 225
                    description: 'Shortest time without a heartbeat after which a broker asks for votes. Unit: ms.'
                    format: int32
                    maximum: 60000.0
                    minimum: 10.0
                    type: integer
                  heartbeatMs:
                    default: 75
                    description: 'Time between heartbeats of a leader. Unit: ms.'
                    format: int32
                    maximum: 10000.0
                    minimum: 5.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: 'raft.electionTimeoutMinMs must be at least three times raft.heartbeatMs: one lost heartbeat must not start an election'
                  rule: self.electionTimeoutMinMs >= 3 * self.heartbeatMs
                - message: 'raft.electionTimeoutMaxMs must exceed raft.electionTimeoutMinMs by raft.heartbeatMs or more: otherwise brokers ask for votes at the same time and none of them wins'
                  rule: self.electionTimeoutMaxMs >= self.electionTimeoutMinMs + self.heartbeatMs
              replaceLostAfterMinutes:
                description: 'Replaces a broker whose disk or node has been lost for this long: its volume is deleted, and a new member copies everything from the others. One at a time, and only while the others can do without it. A node counts as lost when Kubernetes has given up its pods, which takes some minutes, or when no node is left that can reach the volume. When absent, you decide. Unit: minutes.'
                format: int32
                maximum: 10080.0
                minimum: 1.0
                nullable: true
                type: integer
              replicas:
                default: 3
                description: 'Brokers in each group: 1, 3, 5, 7 or 9. Fewer than half of them may fail at a time. A change adds or removes members while the group serves; `kubectl scale` changes it too. In mode `MasterSlave`, the master and its slaves: 1 to 9.'
                format: int32
                maximum: 9.0
                minimum: 1.0
                type: integer
              replication:
                description: When a master acknowledges a message.
                enum:
                - Sync
                - Async
                nullable: true
                type: string
              restartedAt:
                description: Any time, such as `2026-01-31T12:00:00Z`. When it changes, all brokers restart one after the other, the leader last.
                maxLength: 64
                minLength: 1
                nullable: true
                type: string
              restoreFrom:
                description: Fills new groups from an archive or an import; `{}` restores everything in that of `backup`. It never touches a group that has data. A change restarts the brokers, one after the other.
                nullable: true
                properties:
                  backupName:
                    description: 'The backup to restore: a name from the status of a RaftBackup, which is not the name of that resource.'
                    maxLength: 128
                    minLength: 1
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: 'backupName may only have letters, digits, ''.'', ''_'' and ''-'': `kubectl get raftbackups` shows names'
                      rule: self.matches('^[-._A-Za-z0-9]+$')
                  clusterName:
                    description: Name of the cluster that wrote the archive. Defaults to the name of this one. Each group is restored from the group of the same name.
                    maxLength: 128
                    minLength: 1
                    nullable: true
                    type: string
                  credentialsSecretName:
                    description: As in `spec.backup`, whose value is the default.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  encryptionKeySecretName:
                    description: As in `spec.backup`, whose value is the default.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  ifPresent:
                    default: false
                    description: When true, a group of which the bucket has nothing starts empty; otherwise it waits. A group whose bucket cannot be read always waits.
                    type: boolean
                  import:
                    description: When true, each new group waits until `raftmq import --to` has sent it the data of a RocketMQ group. No other field may be set then.
                    type: boolean
                  time:
                    description: The moment whose state is restored, such as `2026-01-31T12:00:00Z`. Without this and `backupName`, everything in the archive is restored.
                    format: date-time
                    nullable: true
                    type: string
                  timelines:
                    additionalProperties:
                      maxLength: 128
                      minLength: 1
                      type: string
                    description: The timeline to restore, by group. It is needed only if condition Progressing lists several.
                    maxProperties: 32
                    type: object
                  url:
                    description: As in `spec.backup`, whose value is the default.
                    maxLength: 1024
                    minLength: 1
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: 'url must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///FOLDER; the address of a server is an option: s3://BUCKET/PREFIX?endpoint=https://HOST'
                      rule: self.matches('^((s3|gs|az)://[^/?[:space:]]|file:///)[^[:space:]]*$')
                    - message: 'url must not contain credentials: put them into a Secret, and name it in credentialsSecretName'
                      rule: '!self.matches(''(?i)://[^/?]*:[^/?]*@|[?&][a-z_]*(secret|token|password|(access|account|master|sas)_key)='')'
                type: object
                x-kubernetes-validations:
                - message: 'restoreFrom must not have both time and backupName: each names the moment to restore'
                  rule: '!has(self.time) || !has(self.backupName)'
                - message: 'restoreFrom must have no other field together with import: they describe an archive'
                  rule: '!has(self.__import__) || !self.__import__ || !(has(self.url) || has(self.credentialsSecretName) || has(self.encryptionKeySecretName) || has(self.clusterName) || has(self.time) || has(self.backupName) || has(self.timelines) || has(self.ifPresent) && self.ifPresent)'
              serviceAccountAnnotations:
                additionalProperties:
                  maxLength: 4096
                  type: string
                description: Annotations of the brokers' ServiceAccount `NAME-broker`, such as those that give it a workload identity. A change restarts the brokers, one after the other.
                maxProperties: 64
                type: object
                x-kubernetes-validations:
                - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                  rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
              sharedListener:
                description: One Service for all groups and both protocols, for clients outside of Kubernetes; `{}` is a load balancer with port 8080. `status.sharedListener` has its address. A change does not restart brokers.
                nullable: true
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 4096
                      type: string
                    description: Annotations of its Service, for example to make the load balancer of a cloud internal.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                      rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                  host:
                    description: Name or address by which clients reach the load balancer or the nodes, without a port. With `tls`, it goes into the certificate. When absent, clients are given the address of the load balancer.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: host must be a name or an address without a port, such as mq.example
                      rule: self.matches('^[-A-Za-z0-9.]+$') || self.matches('^([0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f]{0,4}$')
                  loadBalancerSourceRanges:
                    description: Address ranges from which a load balancer accepts clients, such as `192.0.2.0/24`. When absent, it accepts all; without users, so do the brokers.
                    items:
                      maxLength: 64
                      minLength: 1
                      type: string
                    maxItems: 100
                    type: array
                  port:
                    default: 8080
                    description: Port that clients are configured with. It leads to the first group, and each other group gets one of the ports that follow.
                    format: int32
                    maximum: 65000.0
                    minimum: 1.0
                    type: integer
                  type:
                    default: LoadBalancer
                    description: Type of its Service. NodePort needs a `host`, and a `port` in the range of node ports.
                    enum:
                    - NodePort
                    - LoadBalancer
                    type: string
                type: object
                x-kubernetes-validations:
                - message: a sharedListener of type NodePort needs the host by which clients reach the nodes, and cannot have loadBalancerSourceRanges
                  rule: self.type == 'LoadBalancer' || has(self.host) && !has(self.loadBalancerSourceRanges)
              storage:
                description: Volume of each broker.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 4096
                      type: string
                    description: Additional annotations of the volume claims. A change does not restart brokers.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                      rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                  labels:
                    additionalProperties:
                      maxLength: 4096
                      type: string
                    description: Additional labels of the volume claims. A change does not restart brokers.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with raftmq.io/, belong to the operator
                      rule: self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))
                  size:
                    description: Size of the volume, such as `100Gi`. It can grow while the brokers run, if the storage class allows it; if not, it may be set back to `status.volumeSize`. For a size below that, the brokers are replaced one by one.
                    maxLength: 32
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: storage.size must be a quantity of at least 1Gi, such as 100Gi
                      rule: isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('1Gi')) >= 0
                  storageClassName:
                    description: Storage class of the volumes. Defaults to the default class of the Kubernetes cluster. For another class, the brokers are replaced one by one.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  whenDeleted:
                    default: Retain
                    description: What happens to all volumes when the RaftCluster is deleted. With `Delete`, all messages are deleted too.
                    enum:
                    - Retain
                    - Delete
                    type: string
                  whenScaled:
                    default: Retain
                    description: What happens to the volume of a broker that is removed, because `replicas` is lowered or its group is removed. The remaining brokers have all messages, and a removed group was drained.
                    enum:
                    - Retain
                    - Delete
                    type: string
                required:
                - size
                type: object
              tenants:
                description: Other namespaces whose RaftTopics, RaftGroups and RaftUsers may name this cluster. They need `auth` in mode `Enforcing`. Removing one disables its users, and deletes no message.
                items:
                  description: A namespace whose RaftTopics, RaftGroups and RaftUsers may name this cluster.
                  properties:
                    namespace:
                      description: Name of the namespace.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    prefix:
                      description: All topics, consumer groups and users whose names begin with this belong to the tenant, such as `shop-`.
                      maxLength: 32
                      minLength: 1
                      pattern: ^[a-zA-Z0-9][a-zA-Z0-9_-]*$
                      type: string
                      x-kubernetes-validations:
                      - message: 'this prefix would cover names of the brokers themselves: choose a longer one, such as shop-'
                        rule: '![''BenchmarkTest'', ''CHECKPOINT_TOPIC'', ''CID_RMQ_SYS_'', ''RMQ_SYS_'', ''SCHEDULE_TOPIC_'', ''SELF_TEST_'', ''TBW102'', ''TRANS_CHECK_MAX_TIME_TOPIC'', ''raftmq-inner'', ''rmq_sys_''].exists(name, name.startsWith(self) || self.startsWith(name))'
                    shares:
                      description: Other topics on which its users may get rights.
                      items:
                        description: A topic that is shared with a tenant.
                        properties:
                          actions:
                            description: Pub, Sub or both.
                            items:
                              description: What a tenant may do with a shared topic.
                              enum:
                              - Pub
                              - Sub
                              type: string
                            maxItems: 2
                            minItems: 1
                            type: array
                          topic:
                            description: Name of the topic.
                            maxLength: 127
                            minLength: 1
                            pattern: ^[%|a-zA-Z0-9_-]+$
                            type: string
                          unreadRetention:
                            description: The tenant's consumer groups lose what they have not consumed of this topic at this age, such as `36h` or `7d`, but no sooner than its other messages expire. When absent, it stays until they consume it.
                            nullable: true
                            pattern: ^[1-9][0-9]{0,5}[smhd]$
                            type: string
                        required:
                        - actions
                        - topic
                        type: object
                      maxItems: 32
                      type: array
                      x-kubernetes-list-map-keys:
                      - topic
                      x-kubernetes-list-type: map
                  required:
                  - namespace
                  - prefix
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - namespace
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: no prefix may begin another one, or one tenant would own the names of the other
                  rule: self.all(one, self.exists_one(other, other.prefix.startsWith(one.prefix)))
              tls:
                description: TLS for clients and between brokers. `{}` requires it, with certificates that the operator issues and renews; applications find the CA in the ConfigMap `NAME-ca`. A running cluster gets there step by step. When absent, a new cluster has mode `Permissive`, and one with volumes keeps its mode.
                nullable: true
                properties:
                  caOverlapSeconds:
                    default: 86400
                    description: 'How long a new CA is published before clients see a certificate from it, so that applications can load it. Unit: seconds.'
                    format: int32
                    maximum: 7776000.0
                    minimum: 0.0
                    type: integer
                  clientCaSecretName:
                    description: A Secret with `ca.crt`. When set, clients that use TLS must show a certificate from one of these CAs. Setting or removing it restarts the brokers, one after the other.
                    maxLength: 253
                    nullable: true
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                  extraNames:
                    description: DNS names or IP addresses for that certificate, besides those of the Services and the hosts of `listeners`.
                    items:
                      maxLength: 253
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: set
                  issuerRef:
                    description: An issuer of cert-manager for the certificate that clients see. It must provide `ca.crt`.
                    nullable: true
                    properties:
                      group:
                        description: API group of an external issuer.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                      kind:
                        description: '`Issuer`, which is the default, `ClusterIssuer`, or the kind of an external issuer.'
                        maxLength: 63
                        minLength: 1
                        nullable: true
                        type: string
                      name:
                        description: Name of the issuer.
                        maxLength: 253
                        pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  mode:
                    default: Enforcing
                    description: '`Enforcing`: clients must use TLS. `Permissive`: they may. In both modes, brokers use TLS with each other. `Disabled` turns TLS off again.'
                    enum:
                    - Enforcing
                    - Permissive
                    - Disabled
                    type: string
                  secretName:
                    description: 'A Secret with the certificate that clients see: `tls.crt`, `tls.key` and `ca.crt`. It must be valid for `NAME-namesrv.NAMESPACE.svc`. Without this and `issuerRef`, the operator''s own CA issues the certificate.'
                    maxLength: 253
                    nullable: true
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: 'tls must not have both secretName and issuerRef: the certificate comes from one of them'
                  rule: '!has(self.secretName) || !has(self.issuerRef)'
            required:
            - storage
            type: object
          status:
            description: Status of a `RaftCluster`.
            nullable: true
            properties:
              conditions:
                description: Ready, Available, Progressing, Degraded, ConfigApplied, Paused; unless `tls` and `auth` are Disabled also SecurityApplied, with `backup` also Archiving, and with `restoreFrom` also Restored.
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              featureLevelMax:
                description: 'The feature level at which the groups are held: `raftFeatureLevelMax` of `spec.config`, or its former value until a roll has ended.'
                format: int32
                nullable: true
                type: integer
              groups:
                description: Every group, by name. A removed group stays until all its objects are gone.
                items:
                  description: Status of a group.
                  properties:
                    archive:
                      description: What can be restored from the archive; absent without `spec.backup`, or while it has nothing.
                      nullable: true
                      properties:
                        restorableFrom:
                          description: Earliest moment that can be restored.
                          format: date-time
                          type: string
                        restorableUntil:
                          description: Latest moment that can be restored.
                          format: date-time
                          type: string
                        timeline:
                          description: The history of the group to which the log is uploaded. Each restore and each recovery starts a new one.
                          type: string
                      required:
                      - restorableFrom
                      - restorableUntil
                      - timeline
                      type: object
                    bootstrap:
                      description: The data directories with which the group is or was formed; recorded before it is formed.
                      nullable: true
                      properties:
                        formed:
                          default: false
                          description: Whether a broker has answered that the group exists.
                          type: boolean
                        members:
                          description: The first voters.
                          items:
                            description: A first voter.
                            properties:
                              address:
                                description: Raft address, `host:port`.
                                type: string
                              incarnation:
                                description: Incarnation of its data directory.
                                type: string
                              nodeId:
                                description: Raft node id.
                                format: int64
                                type: integer
                            required:
                            - address
                            - incarnation
                            - nodeId
                            type: object
                          type: array
                          x-kubernetes-list-map-keys:
                          - nodeId
                          x-kubernetes-list-type: map
                      required:
                      - members
                      type: object
                    deletedClaims:
                      description: Claims of its members that somebody has deleted. Each lasts only as long as its pod.
                      items:
                        type: string
                      type: array
                    drain:
                      description: How far a group has been taken out of service.
                      enum:
                      - Draining
                      - Drained
                      nullable: true
                      type: string
                    featureLevel:
                      description: Feature level of its data. It never falls, and a release starts only with data up to its own level.
                      format: int32
                      nullable: true
                      type: integer
                    leader:
                      description: Pod of the leader; absent while there is none.
                      nullable: true
                      type: string
                    leaderAddress:
                      description: Address of the leader Service, which brokers give to clients as the address of the leader.
                      nullable: true
                      type: string
                    members:
                      description: The brokers of the group, by pod.
                      items:
                        description: The state of one broker of a group.
                        properties:
                          caughtUp:
                            description: Whether it has caught up with the leader, as far as it matters to clients.
                            type: boolean
                          givenUpClaim:
                            description: Uid of the claim with the data of a former member, which is deleted before this one can start.
                            nullable: true
                            type: string
                          incarnation:
                            description: Incarnation of its data directory, once its group has reported it; distinguishes the directory from others.
                            nullable: true
                            type: string
                          nodeAddress:
                            description: Address of the node that its pod runs on, or ran on last, while an external listener gives it to clients.
                            nullable: true
                            type: string
                          nodeId:
                            description: Its Raft node id, which belongs to the data on the volume and not to the pod.
                            format: int64
                            type: integer
                          pod:
                            description: Name of its pod.
                            type: string
                          role:
                            description: Its role in the newest term.
                            enum:
                            - Leader
                            - Follower
                            - Candidate
                            - Learner
                            - New
                            - DiskLost
                            - Unreachable
                            type: string
                        required:
                        - caughtUp
                        - nodeId
                        - pod
                        - role
                        type: object
                      type: array
                      x-kubernetes-list-map-keys:
                      - pod
                      x-kubernetes-list-type: map
                    name:
                      description: Name of the group.
                      maxLength: 20
                      type: string
                    nextNodeId:
                      description: The node id of the next new member. Ids are never reused.
                      format: int64
                      nullable: true
                      type: integer
                    recovery:
                      description: The broker that continues alone, as a person has decided after most disks were lost; absent once it has done so.
                      nullable: true
                      properties:
                        incarnation:
                          description: Incarnation of its data directory before that; it gets a new one.
                          type: string
                        pod:
                          description: Name of the pod of that broker.
                          type: string
                      required:
                      - incarnation
                      - pod
                      type: object
                    release:
                      description: The release that its brokers run, or ran last. During an upgrade, several, separated by commas.
                      nullable: true
                      type: string
                    restart:
                      description: The broker that a roll restarts now. Its absence does not make the cluster Degraded.
                      nullable: true
                      properties:
                        pod:
                          description: Name of its pod.
                          type: string
                        since:
                          description: When it was evicted.
                          format: date-time
                          nullable: true
                          type: string
                        uid:
                          description: Uid of the pod that is evicted.
                          type: string
                      required:
                      - pod
                      - uid
                      type: object
                    restore:
                      description: The restore from an archive; absent if the group was formed without `spec.restoreFrom`.
                      nullable: true
                      properties:
                        addedLater:
                          description: Whether the group was added to a cluster that existed. It then starts empty if the archive has nothing of it.
                          type: boolean
                        incarnation:
                          description: Incarnation of its empty data directory; it gets a new one.
                          nullable: true
                          type: string
                        leftOut:
                          description: Other groups that the archive had then, and that the specification did not list.
                          items:
                            type: string
                          type: array
                        phase:
                          description: How far it is.
                          enum:
                          - Pending
                          - Restoring
                          - Restored
                          - Skipped
                          type: string
                        pod:
                          description: Pod of the broker that downloads the archive.
                          nullable: true
                          type: string
                        time:
                          description: The moment that was found there. A restore to the end of an archive that still grows gets a later one.
                          format: date-time
                          nullable: true
                          type: string
                        timeline:
                          description: The timeline that was found in the archive.
                          nullable: true
                          type: string
                      required:
                      - phase
                      type: object
                    term:
                      description: Raft term of that leader.
                      format: int64
                      nullable: true
                      type: integer
                    volumeMove:
                      description: The move to another storage class or to smaller volumes; absent while there is none.
                      nullable: true
                      properties:
                        phase:
                          description: How far it is.
                          enum:
                          - Preparing
                          - Copying
                          - Finishing
                          type: string
                        previousSize:
                          description: Size in the claim template before the move.
                          nullable: true
                          type: string
                        spareClaim:
                          description: Uid of the claim of the spare broker, which is deleted at the end. Until it exists, the name of its pod.
                          nullable: true
                          type: string
                      required:
                      - phase
                      type: object
                  required:
                  - name
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              grpcEndpoint:
                description: What gRPC clients set as their endpoint.
                nullable: true
                type: string
              grpcListeners:
                description: The listeners for gRPC clients outside, by name.
                items:
                  description: A listener for gRPC clients outside.
                  properties:
                    endpoint:
                      description: What its clients set as their endpoint. Absent until the address is known.
                      nullable: true
                      type: string
                    name:
                      description: Name of the listener.
                      type: string
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              images:
                description: The images that brokers have run, the newest first. One that cannot open the data any more is not rolled out again.
                items:
                  description: An image that brokers have run.
                  properties:
                    featureLevelMax:
                      description: The highest feature level that it supports.
                      format: int32
                      type: integer
                    name:
                      description: Full name with tag or digest.
                      type: string
                  required:
                  - featureLevelMax
                  - name
                  type: object
                type: array
              listeners:
                description: The external listeners, by name.
                items:
                  description: An external listener.
                  properties:
                    bootstrap:
                      description: What its clients set as `namesrvAddr`. Absent until the address is known, for example that of a load balancer.
                      nullable: true
                      type: string
                    name:
                      description: Name of the listener.
                      type: string
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              nameServer:
                description: What clients set as `namesrvAddr`.
                nullable: true
                type: string
              observedGeneration:
                description: Generation of the specification that this status describes.
                format: int64
                nullable: true
                type: integer
              operator:
                description: 'Installation of the operator that manages the cluster: namespace and name of its lease. Other installations leave the cluster alone while this one is running.'
                nullable: true
                type: string
              replicas:
                description: Broker pods that exist in the smallest group; for the scale subresource.
                format: int32
                nullable: true
                type: integer
              security:
                description: How far TLS and authentication are turned on; absent without them.
                nullable: true
                properties:
                  auth:
                    description: How far authentication is turned on.
                    enum:
                    - Disabled
                    - Audit
                    - Enforcing
                    type: string
                  caDigest:
                    description: SHA-256 of the CAs that are published for applications.
                    nullable: true
                    type: string
                  caRotated:
                    description: The last value of the annotation `raftmq.io/rotate-ca` that was carried out.
                    nullable: true
                    type: string
                  certificatesRenewed:
                    description: The last value of the annotation `raftmq.io/renew-certificates` that was carried out.
                    nullable: true
                    type: string
                  clientCertificates:
                    description: Whether clients that use TLS must show a certificate.
                    type: boolean
                  credentialsRotated:
                    description: The last value of the annotation `raftmq.io/rotate-credentials` that was carried out.
                    nullable: true
                    type: string
                  revision:
                    description: Changes whenever a Secret of the brokers does. It says nothing about their content.
                    nullable: true
                    type: string
                  tls:
                    description: How far TLS is turned on. `Offered` lies between `Disabled` and `Permissive`.
                    enum:
                    - Disabled
                    - Offered
                    - Permissive
                    - Enforcing
                    type: string
                required:
                - auth
                - tls
                type: object
              selector:
                description: Label selector of the broker pods; for the scale subresource.
                nullable: true
                type: string
              sharedListener:
                description: The shared listener; absent without `spec.sharedListener`.
                nullable: true
                properties:
                  address:
                    description: What its clients set as `namesrvAddr`, or as their gRPC endpoint. Absent until the address is known.
                    nullable: true
                    type: string
                  ports:
                    additionalProperties:
                      format: int32
                      type: integer
                    description: The port that leads to the leader of each group. Clients must be able to reach all of them.
                    type: object
                type: object
              summary:
                description: A summary of the cluster.
                nullable: true
                properties:
                  leaders:
                    default: ''
                    description: Groups that have a leader, out of all groups, such as `2/2`.
                    type: string
                  leading:
                    default: ''
                    description: The pods of the leaders, separated by commas.
                    type: string
                  members:
                    default: ''
                    description: Brokers that have caught up, out of all brokers, such as `6/6`.
                    type: string
                type: object
              tenants:
                description: The namespaces of `spec.tenants`. One that was removed stays until its users are disabled.
                items:
                  description: What the operator reports about a tenant.
                  properties:
                    applied:
                      description: Hash of the entry of `spec.tenants` that the brokers were last seen to follow.
                      nullable: true
                      type: string
                    namespace:
                      description: Name of the namespace.
                      type: string
                    stoppedGroups:
                      description: Its consumer groups that hold a backlog in a shared topic and do not read it.
                      items:
                        description: A consumer group that holds a backlog in a topic.
                        properties:
                          group:
                            description: Name of the consumer group.
                            type: string
                          topic:
                            description: Name of the topic.
                            type: string
                        required:
                        - group
                        - topic
                        type: object
                      type: array
                    topics:
                      description: The topics that are or were shared with it. Its groups may still hold a backlog in a former one.
                      items:
                        type: string
                      type: array
                  required:
                  - namespace
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - namespace
                x-kubernetes-list-type: map
              volumeSize:
                description: 'Size of new volumes: `spec.storage.size`, once all volumes have grown to it. While groups differ, the largest.'
                maxLength: 32
                nullable: true
                x-kubernetes-int-or-string: true
            type: object
        required:
        - spec
        title: RaftCluster
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name must begin with a letter, have only lower case letters, digits and ''-'', and at most 30 characters: it becomes part of the names of pods and Services'
          rule: self.metadata.name.size() <= 30 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - fieldPath: .spec.groups
          message: 'a group cannot be removed or renamed while it may have messages: set its drain to true, and remove it when status.groups says Drained'
          rule: oldSelf.spec.groups.all(old, self.spec.groups.exists(group, group.name == old.name) || (has(old.drain) && old.drain && has(self.status) && has(self.status.groups) && self.status.groups.exists(one, one.name == old.name && has(one.drain) && one.drain == 'Drained')))
        - fieldPath: .spec.listeners
          message: 'with several groups, host of a LoadBalancer listener must contain {group}: each group has a load balancer of its own'
          rule: '!has(self.spec.listeners) || self.spec.groups.size() < 2 || self.spec.listeners.all(one, one.type != ''LoadBalancer'' || !has(one.host) || one.host.contains(''{group}''))'
        - fieldPath: .spec.mode
          message: 'mode cannot be changed: create another RaftCluster, and delete this one once its groups are drained'
          rule: self.spec.mode == oldSelf.spec.mode
        - fieldPath: .spec.replicas
          message: 'replicas must be odd (1, 3, 5, 7 or 9): an even number tolerates no more failures than one broker less'
          rule: self.spec.mode == 'MasterSlave' || self.spec.replicas % 2 == 1
        - fieldPath: .spec.replication
          message: 'replication is for mode MasterSlave: in a Raft group a majority always has a message before it is acknowledged'
          rule: self.spec.mode == 'MasterSlave' || !has(self.spec.replication)
        - fieldPath: .spec.tls
          message: 'tls cannot be removed while it is Enforcing: to turn it off, set tls.mode to Disabled'
          rule: has(self.spec.tls) || !has(oldSelf.spec.tls) || oldSelf.spec.tls.mode != 'Enforcing'
        - fieldPath: .spec.auth
          message: 'auth cannot be removed while it is Enforcing: to turn it off, set auth.mode to Disabled'
          rule: has(self.spec.auth) || !has(oldSelf.spec.auth) || oldSelf.spec.auth.mode != 'Enforcing'
        - fieldPath: .spec.config
          message: 'remove from config what tls decides: raftTlsCertPath, raftTlsKeyPath, raftTlsMode, raftTlsTrustCertPath, useTLS'
          rule: '!has(self.spec.tls) || !has(self.spec.config) || !(''raftTlsCertPath'' in self.spec.config || ''raftTlsKeyPath'' in self.spec.config || ''raftTlsMode'' in self.spec.config || ''raftTlsTrustCertPath'' in self.spec.config || ''useTLS'' in self.spec.config)'
        - fieldPath: .spec.config
          message: 'remove from config what auth decides: aclEnable, authAuditOnly, authenticationEnabled, authenticationWhitelist, authorizationEnabled, authorizationWhitelist, innerClientAuthenticationCredentials, innerClientCredentialsPath'
          rule: '!has(self.spec.auth) || !has(self.spec.config) || !(''aclEnable'' in self.spec.config || ''authAuditOnly'' in self.spec.config || ''authenticationEnabled'' in self.spec.config || ''authenticationWhitelist'' in self.spec.config || ''authorizationEnabled'' in self.spec.config || ''authorizationWhitelist'' in self.spec.config || ''innerClientAuthenticationCredentials'' in self.spec.config || ''innerClientCredentialsPath'' in self.spec.config)'
        - fieldPath: .spec.config
          message: 'remove from config what backup decides: archiveCredentialsPath, archiveEncryptionKeyPath, archiveLabel, archiveRetentionHours, archiveUrl'
          rule: '!has(self.spec.backup) || !has(self.spec.config) || !(''archiveCredentialsPath'' in self.spec.config || ''archiveEncryptionKeyPath'' in self.spec.config || ''archiveLabel'' in self.spec.config || ''archiveRetentionHours'' in self.spec.config || ''archiveUrl'' in self.spec.config)'
        - fieldPath: .spec.config
          message: 'remove from config what restoreFrom decides: archiveLabel, restoreBackup, restoreBrokerName, restoreClusterName, restoreCredentialsPath, restoreEncryptionKeyPath, restoreFromImport, restoreTime, restoreTimeline, restoreUrl'
          rule: '!has(self.spec.restoreFrom) || !has(self.spec.config) || !(''archiveLabel'' in self.spec.config || ''restoreBackup'' in self.spec.config || ''restoreBrokerName'' in self.spec.config || ''restoreClusterName'' in self.spec.config || ''restoreCredentialsPath'' in self.spec.config || ''restoreEncryptionKeyPath'' in self.spec.config || ''restoreFromImport'' in self.spec.config || ''restoreTime'' in self.spec.config || ''restoreTimeline'' in self.spec.config || ''restoreUrl'' in self.spec.config)'
        - fieldPath: .spec.config
          message: 'remove from config what sharedListener decides: remotingAccessAddr'
          rule: '!has(self.spec.sharedListener) || !has(self.spec.config) || !(''remotingAccessAddr'' in self.spec.config)'
        - fieldPath: .spec.restoreFrom
          message: restoreFrom needs a url, because there is no backup whose archive it could use
          rule: '!has(self.spec.restoreFrom) || has(self.spec.restoreFrom.url) || has(self.spec.backup) || has(self.spec.restoreFrom.__import__) && self.spec.restoreFrom.__import__'
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
