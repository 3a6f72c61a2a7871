# Prometheus rules for the operator; see brokers.yaml. Targets have the label `raftmq_operator` with the name of the
# release. The label `raftmq_cluster` names a RaftCluster. Alerts about a condition also keep `cluster`, which is the same
# name unless the installation uses that label for the Kubernetes cluster.
groups:
  - name: raftmq-operator
    rules:
      - alert: RaftmqOperatorAway
        # One alert per release while it has pods. Without any operator pod, a single alert for all.
        expr: >-
          (max by (namespace, raftmq_operator) (up{raftmq_operator!=""})
          unless on (namespace, raftmq_operator) raftmq_operator_lease_held == 1)
          or (absent(raftmq_operator_lease_held == 1) unless on () up{raftmq_operator!=""})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "no operator manages the RaftClusters{{ with $labels.raftmq_operator }} of release {{ $labels.namespace }}/{{ . }}{{ end }}"
          description: Brokers keep running, but nothing is repaired, scaled or restarted, and clients may not find a new leader.
          runbook: broker/docs/monitoring.md#raftmqoperatoraway
      # Every replica counts: each publishes leaders.
      - alert: RaftmqOperatorWatchFailing
        expr: max by (raftmq_operator, namespace, resource) (raftmq_operator_watch_failing) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            the operator cannot watch {{ $labels.resource }} in
            {{ with $labels.namespace }}namespace {{ . }}{{ else }}all namespaces{{ end }}
          description: It does not see changes of them. Its log has the answer of the API server.
          runbook: broker/docs/monitoring.md#raftmqoperatorwatchfailing
      # Whoever gives up a disk on purpose deletes its pod within this time.
      - alert: RaftmqClaimDeleted
        expr: max by (namespace, raftmq_cluster, claim) (raftmq_operator_claim_deleted) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "claim {{ $labels.claim }} of RaftCluster {{ $labels.namespace }}/{{ $labels.raftmq_cluster }} was deleted"
          description: Its volume is lost when its pod ends. Condition Degraded says how to save the data.
          runbook: broker/docs/monitoring.md#raftmqclaimdeleted
      # New members and volumes may take hours, which RaftmqClusterNotReady reports.
      - alert: RaftmqRollStuck
        expr: >-
          max by (namespace, cluster, raftmq_cluster) (
          raftmq_operator_cluster_condition{condition="ConfigApplied", status="False", reason!~"Paused|Pending"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the newest specification of RaftCluster {{ $labels.namespace }}/{{ $labels.raftmq_cluster }} has not reached all of its brokers"
          description: Condition ConfigApplied says why.
          runbook: broker/docs/monitoring.md#raftmqrollstuck
      # RaftmqNoLeader only covers brokers that Prometheus knows, which excludes pods that wait for a node.
      - alert: RaftmqClusterUnavailable
        expr: >-
          max by (namespace, cluster, raftmq_cluster) (
          raftmq_operator_cluster_condition{condition="Available", status="False", reason!="Hibernated"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "clients of RaftCluster {{ $labels.namespace }}/{{ $labels.raftmq_cluster }} cannot reach the leader of every group"
          description: Condition Available says why.
          runbook: broker/docs/monitoring.md#raftmqclusterunavailable
      - alert: RaftmqClusterNotReady
        expr: >-
          max by (namespace, cluster, raftmq_cluster) (
          raftmq_operator_cluster_condition{condition="Ready", status!="True", reason!="Hibernated"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "RaftCluster {{ $labels.namespace }}/{{ $labels.raftmq_cluster }} is not ready"
          description: Condition Ready says why.
          runbook: broker/docs/monitoring.md#raftmqclusternotready
      - alert: RaftmqTopicNotReady
        expr: >-
          max by (namespace, raftmq_cluster, kind) (raftmq_operator_cluster_resources{kind!="RaftBackup", ready="false"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} resources of kind {{ $labels.kind }} for {{ $labels.namespace }}/{{ $labels.raftmq_cluster }} are not ready"
          description: Condition Ready of each says why.
          runbook: broker/docs/monitoring.md#raftmqtopicnotready
      # Brokers without an archive report no lag, and neither do idle ones.
      - alert: RaftmqClusterNotArchived
        expr: >-
          max by (namespace, cluster, raftmq_cluster) (
          raftmq_operator_cluster_condition{condition="Archiving", reason=~"ArchiveStarting|ArchiveFailing"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "RaftCluster {{ $labels.namespace }}/{{ $labels.raftmq_cluster }} has spec.backup, but does not upload its log"
          description: Condition Archiving says why.
          runbook: broker/docs/monitoring.md#raftmqclusternotarchived
      # A RaftBackup is not ready from the moment at which a backup is due and cannot be made.
      - alert: RaftmqBackupOverdue
        expr: max by (namespace, raftmq_cluster) (raftmq_operator_cluster_resources{kind="RaftBackup", ready="false"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} RaftBackups of {{ $labels.namespace }}/{{ $labels.raftmq_cluster }} cannot make a backup that is due"
          description: Condition Ready of each says why.
          runbook: broker/docs/monitoring.md#raftmqbackupoverdue
