apiVersion: v2
name: raftmq-operator
description: Operator of RaftCluster, RocketMQ-compatible brokers replicated by Raft
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.30.0-0"
keywords: [rocketmq, message-broker, raft, operator]
annotations:
  licenses: Apache-2.0
