apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftgroups.raftmq.io
spec:
  group: raftmq.io
  names:
    categories:
    - mq
    kind: RaftGroup
    plural: raftgroups
    shortNames:
    - rgroup
    singular: raftgroup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Name that consumers use
      jsonPath: .status.name
      name: Group
      type: string
    - jsonPath: .spec.clusterRef.name
      name: Cluster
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
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A consumer group of a RaftCluster.
        properties:
          spec:
            description: A consumer group on every broker name of a RaftCluster. The fields are those of `mqadmin updateSubGroup`; where one is left out, the brokers keep their value.
            properties:
              attributes:
                additionalProperties:
                  maxLength: 127
                  minLength: 1
                  type: string
                description: Attributes, such as `lite.bind.topic`. The brokers keep their values for all others. Those that begin with `lane.` belong to the brokers, and are ignored.
                maxProperties: 16
                type: object
              clusterRef:
                description: The RaftCluster whose messages the group consumes.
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
              consumeBroadcastEnable:
                description: Whether its members may consume in broadcasting mode, where each member receives every message. True for a new group.
                nullable: true
                type: boolean
              consumeEnable:
                description: Whether the group receives messages. True for a new group.
                nullable: true
                type: boolean
              consumeMessageOrderly:
                description: Whether the group consumes in order. False for a new group.
                nullable: true
                type: boolean
              deletionPolicy:
                default: Retain
                description: What happens to the group, its offsets, retries and dead letters when this resource is deleted.
                enum:
                - Retain
                - Delete
                type: string
              groupName:
                description: 'Name of the group: letters, digits, `%`, `|`, `_` and `-`. Defaults to the name of the resource. It cannot be changed.'
                maxLength: 120
                minLength: 1
                nullable: true
                type: string
                x-kubernetes-validations:
                - message: groupName may only have letters, digits, '%', '|', '_' and '-'
                  rule: self.matches('^[%|a-zA-Z0-9_-]+$')
              groupRetryPolicy:
                description: Delays between retries.
                nullable: true
                properties:
                  customized:
                    description: 'The delay before each retry, in order. Unit: ms.'
                    items:
                      format: int64
                      minimum: 1.0
                      type: integer
                    maxItems: 64
                    minItems: 1
                    nullable: true
                    type: array
                  exponential:
                    description: Delays that grow exponentially.
                    nullable: true
                    properties:
                      initial:
                        description: 'First delay. Unit: ms.'
                        format: int64
                        minimum: 1.0
                        type: integer
                      max:
                        description: 'Longest delay. Unit: ms.'
                        format: int64
                        minimum: 1.0
                        type: integer
                      multiplier:
                        description: Factor by which each delay is longer than the one before.
                        format: int64
                        minimum: 1.0
                        type: integer
                    required:
                    - initial
                    - max
                    - multiplier
                    type: object
                type: object
                x-kubernetes-validations:
                - message: groupRetryPolicy needs exactly one of customized and exponential
                  rule: has(self.customized) != has(self.exponential)
              lane:
                description: Makes the group a lane, which gets the marked messages of a base group in its place. A group that has consumed before gives up its backlog. Removing this field or the resource closes the lane.
                nullable: true
                properties:
                  base:
                    description: The group that gets all other messages, by the name that its consumers use.
                    maxLength: 120
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: base may only have letters, digits, '%', '|', '_' and '-'
                      rule: self.matches('^[%|a-zA-Z0-9_-]+$')
                  mark:
                    description: Messages whose property has this value belong to the lane.
                    properties:
                      property:
                        description: Name of the property, such as `env`. All lanes of a base have the same.
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: property must not have spaces, ',', '=' or ':'
                          rule: self.matches('^[^[:space:][:cntrl:],=:]+$')
                      value:
                        description: Its value, such as `gray`.
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: value must not have spaces, ',' or '='
                          rule: self.matches('^[^[:space:][:cntrl:],=]+$')
                    required:
                    - property
                    - value
                    type: object
                required:
                - base
                - mark
                type: object
              retryMaxTimes:
                description: Retries of a message before it becomes a dead letter. A new group has 16.
                format: int32
                minimum: 0.0
                nullable: true
                type: integer
              retryQueueNums:
                description: Queues of the retry topic, on each broker name. A new group has 1. With 0, messages that it fails to consume are dropped.
                format: int32
                maximum: 1024.0
                minimum: 0.0
                nullable: true
                type: integer
            required:
            - clusterRef
            type: object
          status:
            description: What the operator reports about a topic or a consumer group.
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
            type: object
        required:
        - spec
        title: RaftGroup
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name has a ''.'' or more than 120 characters, which RocketMQ does not allow in names: set spec.groupName'
          rule: has(self.spec.groupName) || (self.metadata.name.size() <= 120 && self.metadata.name.matches('^[-a-z0-9]+$'))
        - message: 'spec.groupName cannot be changed: create another resource for the other name'
          rule: '(has(self.spec.groupName) ? self.spec.groupName : self.metadata.name) == (has(oldSelf.spec.groupName) ? oldSelf.spec.groupName : oldSelf.metadata.name)'
        - message: 'spec.lane.base must be another group: declare a lane in the RaftGroup of the canary'
          rule: '!has(self.spec.lane) || self.spec.lane.base != (has(self.spec.groupName) ? self.spec.groupName : self.metadata.name)'
        - message: 'spec.lane cannot be combined with consumeMessageOrderly: no order is kept between a lane and its base'
          rule: '!has(self.spec.lane) || !has(self.spec.consumeMessageOrderly) || !self.spec.consumeMessageOrderly'
    served: true
    storage: true
    subresources:
      status: {}
