apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: rafttopics.raftmq.io
spec:
  group: raftmq.io
  names:
    categories:
    - mq
    kind: RaftTopic
    plural: rafttopics
    shortNames:
    - rtopic
    singular: rafttopic
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Name that clients use
      jsonPath: .status.name
      name: Topic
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
    - description: Queues that producers write to, on each broker name
      jsonPath: .spec.writeQueueNums
      name: Queues
      priority: 1
      type: integer
    - description: Attribute message.type
      jsonPath: .spec.attributes.message\.type
      name: Type
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A topic of a RaftCluster.
        properties:
          spec:
            description: A topic on every broker name of a RaftCluster. The fields are those of `mqadmin updateTopic`; where one is left out, the brokers keep their value.
            properties:
              attributes:
                additionalProperties:
                  maxLength: 64
                  type: string
                description: 'Attributes, such as `message.type`: NORMAL, FIFO, DELAY, TRANSACTION, PRIORITY, LITE or MIXED. The brokers keep their values for all others.'
                maxProperties: 16
                type: object
                x-kubernetes-validations:
                - message: attributes may be message.type, cleanup.policy, dedup.window, lite.topic.expiration, queue.type, resize.pause, resize.wait, retention.time, retention.bytes, reserve.time and accept.loss
                  rule: self.all(key, key in ['accept.loss', 'cleanup.policy', 'dedup.window', 'lite.topic.expiration', 'message.type', 'queue.type', 'reserve.time', 'resize.pause', 'resize.wait', 'retention.bytes', 'retention.time'])
                - message: attribute message.type must be NORMAL, FIFO, DELAY, TRANSACTION, PRIORITY, LITE, MIXED or UNSPECIFIED
                  rule: '!(''message.type'' in self) || self[''message.type''] in [''UNSPECIFIED'', ''NORMAL'', ''FIFO'', ''DELAY'', ''TRANSACTION'', ''PRIORITY'', ''LITE'', ''MIXED'']'
              clusterRef:
                description: The RaftCluster that has the topic.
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
              deletionPolicy:
                default: Retain
                description: What happens to the topic and its messages when this resource is deleted.
                enum:
                - Retain
                - Delete
                type: string
              order:
                description: Whether the topic is meant for ordered messages.
                nullable: true
                type: boolean
              perm:
                description: 'What clients may do: 6 read and write, 4 read, 2 write. A new topic has 6.'
                format: int32
                nullable: true
                type: integer
                x-kubernetes-validations:
                - message: perm must be 6 (read and write), 4 (read) or 2 (write)
                  rule: self in [2, 4, 6]
              readQueueNums:
                description: Queues that consumers read, on each broker name. Set it together with `writeQueueNums`. Surplus queues stay readable while a consumer group has unconsumed messages there. A new topic has 8.
                format: int32
                maximum: 16384.0
                minimum: 1.0
                nullable: true
                type: integer
              topicName:
                description: 'Name of the topic: letters, digits, `%`, `|`, `_` and `-`. Defaults to the name of the resource. It cannot be changed.'
                maxLength: 127
                minLength: 1
                nullable: true
                type: string
                x-kubernetes-validations:
                - message: topicName may only have letters, digits, '%', '|', '_' and '-'
                  rule: self.matches('^[%|a-zA-Z0-9_-]+$')
              writeQueueNums:
                description: Queues that producers write to, on each broker name; no more than `readQueueNums`.
                format: int32
                maximum: 16384.0
                minimum: 1.0
                nullable: true
                type: integer
            required:
            - clusterRef
            type: object
            x-kubernetes-validations:
            - message: 'set readQueueNums and writeQueueNums together, and writeQueueNums no higher: messages in a queue that is not read are never consumed'
              rule: has(self.readQueueNums) == has(self.writeQueueNums) && (!has(self.readQueueNums) || self.readQueueNums >= self.writeQueueNums)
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
        title: RaftTopic
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name has a ''.'' or more than 127 characters, which RocketMQ does not allow in names: set spec.topicName'
          rule: has(self.spec.topicName) || (self.metadata.name.size() <= 127 && self.metadata.name.matches('^[-a-z0-9]+$'))
        - message: 'spec.topicName cannot be changed: create another resource for the other name'
          rule: '(has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) == (has(oldSelf.spec.topicName) ? oldSelf.spec.topicName : oldSelf.metadata.name)'
    served: true
    storage: true
    subresources:
      status: {}
