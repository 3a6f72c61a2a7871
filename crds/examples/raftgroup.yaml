# The smallest useful RaftGroup: consumer group billing of RaftCluster orders.
#
#   kubectl apply -f raftgroup.yaml
#   kubectl wait --for=condition=Ready raftgroup/billing
apiVersion: raftmq.io/v1alpha1
kind: RaftGroup
metadata:
  name: billing
spec:
  clusterRef:
    name: orders

  # Fields have the names and values of RocketMQ. What is left out stays as it is at the brokers.
  #
  # groupName: GID_BILLING           # when the name of the resource will not do
  # consumeEnable: false             # gives the group no messages
  # consumeBroadcastEnable: false    # forbids broadcasting mode
  # consumeMessageOrderly: true
  # retryQueueNums: 1
  # retryMaxTimes: 16                # then a message goes to the dead letters
  # attributes:
  #   lite.bind.topic: chat          # the group consumes the lite topics of this parent
  # lane:                            # a canary, which gets the marked messages in place of its base
  #   base: shipping
  #   mark: {property: env, value: gray}
  # deletionPolicy: Delete           # offsets, retries and dead letters go too; Retain keeps them
