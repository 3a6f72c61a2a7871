apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftusers.raftmq.io
spec:
  group: raftmq.io
  names:
    categories:
    - mq
    kind: RaftUser
    plural: raftusers
    shortNames:
    - ruser
    singular: raftuser
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Access key that clients use
      jsonPath: .status.name
      name: User
      type: string
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .status.secretName
      name: Secret
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Broker names that have it as specified, out of all
      jsonPath: .status.applied
      name: Brokers
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .spec.super
      name: Super
      priority: 1
      type: boolean
    - jsonPath: .status.rotation.phase
      name: Rotation
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A user of a RaftCluster.
        properties:
          spec:
            description: A user on every broker name of a RaftCluster. The operator generates its secret key, and writes what an application needs into a Secret.
            properties:
              clusterRef:
                description: The RaftCluster that has the user.
                properties:
                  name:
                    description: Name of a RaftCluster. It cannot be changed.
                    maxLength: 30
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'clusterRef.name cannot be changed: create another resource for the other RaftCluster'
                      rule: self == oldSelf
                  namespace:
                    description: Its namespace, if that is another one. The RaftCluster must list this one in `spec.tenants`. It cannot be changed.
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
                x-kubernetes-validations:
                - message: 'clusterRef.namespace cannot be changed: create another resource for the other RaftCluster'
                  rule: has(self.__namespace__) == has(oldSelf.__namespace__) && (!has(self.__namespace__) || self.__namespace__ == oldSelf.__namespace__)
              disabled:
                default: false
                description: Whether all requests of the user are refused. It keeps its secret key.
                type: boolean
              keySecretName:
                description: A Secret of yours whose entry `secretKey` is the user's secret key, instead of a generated one. A new value there begins a rotation.
                maxLength: 253
                minLength: 1
                nullable: true
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              permissions:
                description: What the user may do; everything else is refused. A name wins over a prefix, a longer prefix over a shorter one, and then Deny over Allow.
                items:
                  description: Allows or denies actions on topics, consumer groups or the cluster.
                  properties:
                    actions:
                      description: A producer needs Pub on its topics. A consumer needs Sub on its topics and on its group.
                      items:
                        description: An action, as RocketMQ names it.
                        enum:
                        - All
                        - Pub
                        - Sub
                        - Create
                        - Update
                        - Delete
                        - Get
                        - List
                        type: string
                      maxItems: 8
                      minItems: 1
                      type: array
                    cluster:
                      default: false
                      description: 'Whether this applies to the cluster itself: its status, configuration and members.'
                      type: boolean
                    decision:
                      default: Allow
                      description: Whether the actions are allowed or denied.
                      enum:
                      - Allow
                      - Deny
                      type: string
                    groups:
                      description: Names of consumer groups. A `*` at the end stands for any rest.
                      items:
                        maxLength: 120
                        minLength: 1
                        pattern: ^[%|a-zA-Z0-9_-]*[*]?$
                        type: string
                      maxItems: 32
                      minItems: 1
                      type: array
                    sourceIps:
                      description: Addresses or CIDR ranges of the clients that this applies to. Defaults to all.
                      items:
                        maxLength: 49
                        type: string
                      maxItems: 32
                      minItems: 1
                      type: array
                      x-kubernetes-validations:
                      - message: sourceIps must be addresses or ranges, such as 10.0.0.7 or 10.0.0.0/8
                        rule: self.all(one, one.matches('^(((25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])[.]){3}(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])(/(3[0-2]|[12]?[0-9]))?|([0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f]{0,4}(/(12[0-8]|(1[01]|[1-9])?[0-9]))?)$'))
                    topics:
                      description: Names of topics. A `*` at the end stands for any rest.
                      items:
                        maxLength: 127
                        minLength: 1
                        pattern: ^[%|a-zA-Z0-9_-]*[*]?$
                        type: string
                      maxItems: 32
                      minItems: 1
                      type: array
                  required:
                  - actions
                  type: object
                  x-kubernetes-validations:
                  - message: 'a permission needs topics, groups or cluster: true'
                    rule: has(self.topics) || has(self.groups) || self.cluster
                  - message: Pub applies only to topics, and Sub only to topics and groups
                    rule: has(self.topics) || !('Pub' in self.actions) && (has(self.groups) || !('Sub' in self.actions))
                maxItems: 32
                type: array
              rotation:
                default:
                  graceSeconds: 86400
                description: How the secret key is replaced.
                properties:
                  graceSeconds:
                    default: 86400
                    description: 'How long the old key stays valid once the Secret has the new one. A change also applies to a rotation that is under way. Unit: s.'
                    format: int32
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                  trigger:
                    description: Any text, such as a date. Each new value replaces the secret key; removing it does not.
                    maxLength: 64
                    type: string
                type: object
              secretName:
                description: Name of the Secret that the operator creates for the application. Defaults to the name of the resource. It cannot be changed.
                maxLength: 100
                minLength: 1
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              super:
                default: false
                description: Whether the user may do everything, including the management of other users.
                type: boolean
              username:
                description: Name of the user, which clients call the access key. Defaults to the name of the resource. It cannot be changed.
                maxLength: 64
                minLength: 1
                nullable: true
                pattern: ^[a-zA-Z0-9_.@-]+$
                type: string
            required:
            - clusterRef
            type: object
            x-kubernetes-validations:
            - message: 'a super user may do everything, whatever permissions says: remove one of the two'
              rule: '!self.super || !has(self.permissions) || self.permissions.size() == 0'
            - message: 'with keySecretName, change the key in that Secret: remove rotation.trigger'
              rule: '!has(self.keySecretName) || !has(self.rotation) || !has(self.rotation.trigger) || self.rotation.trigger == '''''
          status:
            description: What the operator reports about a user.
            nullable: true
            properties:
              applied:
                default: ''
                description: Broker names that have it as specified, out of all broker names of the cluster, such as `2/2`.
                type: string
              brokers:
                description: Broker names that it was applied to.
                items:
                  description: A broker name that it was applied to.
                  properties:
                    generation:
                      description: Generation of the specification that it has.
                      format: int64
                      type: integer
                    name:
                      description: 'The broker name: a group of the RaftCluster.'
                      type: string
                  required:
                  - generation
                  - name
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              conditions:
                description: Ready.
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
              dataId:
                description: Identifies the data in which a RaftGroup has opened its lane. A cluster with other data gets the lane again.
                nullable: true
                type: string
              name:
                default: ''
                description: Name that brokers and clients know it by.
                type: string
              observedGeneration:
                description: Generation of the specification that this status describes.
                format: int64
                nullable: true
                type: integer
              rotation:
                description: The newest rotation that has begun.
                nullable: true
                properties:
                  graceEndsAt:
                    description: When the grace period ends.
                    format: date-time
                    nullable: true
                    type: string
                  phase:
                    description: 'Distributing: the new key is on its way to the brokers and the Secret. Grace: the Secret has it, and both keys are valid. Revoking: some brokers may still accept the old key. Done: none does.'
                    enum:
                    - Distributing
                    - Grace
                    - Revoking
                    - Done
                    type: string
                  trigger:
                    description: The value of `spec.rotation.trigger` that began it.
                    type: string
                required:
                - phase
                - trigger
                type: object
              secretName:
                description: The Secret for the application, once it is written.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: RaftUser
        type: object
        x-kubernetes-validations:
        - message: metadata.name may have 64 characters, or 100 if spec.username is set
          rule: 'self.metadata.name.size() <= (has(self.spec.username) ? 100 : 64)'
        - message: 'raftmq-inner is the user of the brokers and the operator: choose another name'
          rule: '(has(self.spec.username) ? self.spec.username : self.metadata.name) != ''raftmq-inner'''
        - message: 'spec.username cannot be changed: create another resource for the other name'
          rule: '(has(self.spec.username) ? self.spec.username : self.metadata.name) == (has(oldSelf.spec.username) ? oldSelf.spec.username : oldSelf.metadata.name)'
        - message: 'spec.secretName cannot be changed: create another resource for the other name'
          rule: '(has(self.spec.secretName) ? self.spec.secretName : self.metadata.name) == (has(oldSelf.spec.secretName) ? oldSelf.spec.secretName : oldSelf.metadata.name)'
    served: true
    storage: true
    subresources:
      status: {}
