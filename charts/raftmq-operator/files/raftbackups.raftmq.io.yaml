apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftbackups.raftmq.io
spec:
  group: raftmq.io
  names:
    categories:
    - mq
    kind: RaftBackup
    plural: raftbackups
    shortNames:
    - rbackup
    singular: raftbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Name of the newest backup, for restoreFrom.backupName
      jsonPath: .status.backups[0].name
      name: Newest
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
        description: A backup of a RaftCluster, made once or on a schedule.
        properties:
          spec:
            description: 'A backup of every group of a RaftCluster with `spec.backup`: a named point in its archive, which the archive''s retention spares. Deleting this resource, the cluster or the namespace deletes no backup.'
            properties:
              clusterRef:
                description: The RaftCluster to back up.
                properties:
                  name:
                    description: Name of a RaftCluster in the same namespace. It cannot be changed.
                    maxLength: 30
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'clusterRef.name cannot be changed: create another resource for the other RaftCluster'
                      rule: self == oldSelf
                required:
                - name
                type: object
              keepHours:
                default: 720
                description: 'How long each backup is kept; 0 is until you delete it from the archive. A change applies to later backups. Unit: hours.'
                format: int32
                maximum: 87840.0
                minimum: 0.0
                type: integer
              schedule:
                description: When further backups follow the first, which is made at once. A cron expression in UTC, such as `30 2 * * *` or `@daily`. When absent, there is only one backup.
                maxLength: 256
                minLength: 1
                nullable: true
                type: string
              suspend:
                default: false
                description: When true, no backups are made. If one was missed, it is made as soon as this is false again.
                type: boolean
            required:
            - clusterRef
            type: object
          status:
            description: Status of a `RaftBackup`.
            nullable: true
            properties:
              backups:
                description: The backups that all groups have and that have not expired, the newest first. At most 100 are listed.
                items:
                  description: A backup that every group has.
                  properties:
                    expires:
                      description: When the first group deletes it; absent if it is kept for ever.
                      format: date-time
                      nullable: true
                      type: string
                    name:
                      description: What `restoreFrom.backupName` of a RaftCluster takes.
                      type: string
                    time:
                      description: When the first group made it. It has everything that was acknowledged before.
                      format: date-time
                      type: string
                  required:
                  - name
                  - time
                  type: object
                type: array
                x-kubernetes-list-type: atomic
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
              lastScheduleTime:
                description: When the newest complete backup was due.
                format: date-time
                nullable: true
                type: string
              nextScheduleTime:
                description: When the next backup is due.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: Generation of the specification that this status describes.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: RaftBackup
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name must have at most 100 characters: the names of backups begin with it'
          rule: self.metadata.name.size() <= 100
    served: true
    storage: true
    subresources:
      status: {}
