# Tests of the alerts, for `promtool test rules`. Each contains a condition that must fire an alert, and similar ones
# that must not.
rule_files:
  - ../../charts/raftmq-operator/files/monitoring/brokers.yaml
  - ../../charts/raftmq-operator/files/monitoring/operator.yaml
evaluation_interval: 30s
# Without an order, an alert could read a recorded value of the current or of the previous evaluation.
group_eval_order: [raftmq-recorded, raftmq-brokers, raftmq-groups, raftmq-operator]

tests:
  - name: a group without a leader, also when nobody answers; in another one the leader has changed
    interval: 30s
    input_series:
      - {series: 'up{raftmq_cluster="c", broker="a", instance="1"}', values: '1x20'}
      - {series: 'raftmq_raft_role{role="LEADER", raftmq_cluster="c", broker="a", instance="1"}', values: '1x4 0x16'}
      - {series: 'up{raftmq_cluster="c", broker="b", instance="2"}', values: '1x4 0x16'}
      - {series: 'raftmq_raft_role{role="LEADER", raftmq_cluster="c", broker="b", instance="2"}', values: '1x4 stale'}
      - {series: 'up{raftmq_cluster="c", broker="d", instance="3"}', values: '1x20'}
      - {series: 'raftmq_raft_role{role="LEADER", raftmq_cluster="c", broker="d", instance="3"}', values: '1x4 0x16'}
      - {series: 'raftmq_raft_role{role="LEADER", raftmq_cluster="c", broker="d", instance="4"}', values: '0x5 1x15'}
      - {series: 'up{job="another program"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftmqNoLeader, exp_alerts: []}
      - eval_time: 5m
        alertname: RaftmqNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: a of c has no leader
              description: Nothing is stored, and consumers cannot commit offsets.
              runbook: broker/docs/monitoring.md#raftmqnoleader
          - exp_labels: {severity: critical, raftmq_cluster: c, broker: b}
            exp_annotations:
              summary: b of c has no leader
              description: Nothing is stored, and consumers cannot commit offsets.
              runbook: broker/docs/monitoring.md#raftmqnoleader

  - name: a certificate with 10 of 90 days left; others have 1 of 2 days, and 100 days of ten years
    interval: 1m
    input_series:
      - {series: 'raftmq_tls_certificate_expiry_timestamp_seconds{instance="1", key="k"}', values: '864000x10'}
      - {series: 'raftmq_tls_certificate_lifetime_seconds{instance="1", key="k"}', values: '7776000x10'}
      - {series: 'raftmq_tls_certificate_expiry_timestamp_seconds{instance="2", key="k"}', values: '86400x10'}
      - {series: 'raftmq_tls_certificate_lifetime_seconds{instance="2", key="k"}', values: '172800x10'}
      - {series: 'raftmq_tls_certificate_expiry_timestamp_seconds{instance="3", key="k"}', values: '8640000x10'}
      - {series: 'raftmq_tls_certificate_lifetime_seconds{instance="3", key="k"}', values: '315360000x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: RaftmqCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, instance: "1", key: k}
            exp_annotations:
              summary: a certificate in k of 1 is about to expire, or has expired
              description: Clients and members that verify it cannot connect after that.
              runbook: broker/docs/monitoring.md#raftmqcertificateexpiring

  - name: a file that stays unusable; another pair is half replaced for a moment
    interval: 1m
    input_series:
      - {series: 'raftmq_tls_reload_failing{instance="1", key="k"}', values: '1x10'}
      - {series: 'raftmq_tls_reload_failing{instance="2", key="k"}', values: '0x7 1 0'}
    alert_rule_test:
      - eval_time: 8m
        alertname: RaftmqCertificateReloadFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: "1", key: k}
            exp_annotations:
              summary: 1 cannot use the file in k
              description: The previous files stay in force until the broker stops.
              runbook: broker/docs/monitoring.md#raftmqcertificatereloadfailing

  - name: a leader without a quorum
    interval: 30s
    input_series:
      - {series: 'raftmq_raft_role{role="LEADER", raftmq_cluster="c", broker="a", instance="1"}', values: '1x20'}
      - {series: 'raftmq_raft_has_quorum{raftmq_cluster="c", broker="a", instance="1"}', values: '1x4 0x16'}
      - {series: 'raftmq_raft_has_quorum{raftmq_cluster="c", broker="a", instance="2"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftmqNoQuorum, exp_alerts: []}
      - eval_time: 5m
        alertname: RaftmqNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: the leader of a of c has no quorum
              description: Nothing is stored until more of its members answer.
              runbook: broker/docs/monitoring.md#raftmqnoquorum

  - name: a member that is gone, and one that answers and does not catch up; a leader that is cut off blames the others
    interval: 30s
    input_series:
      - {series: 'raftmq_raft_has_quorum{raftmq_cluster="c", broker="a", instance="1"}', values: '1x34'}
      - {series: 'raftmq_raft_has_quorum{raftmq_cluster="c", broker="a", instance="2"}', values: '1x4 0x30'}
      - {series: 'raftmq_raft_peer_answers{raftmq_cluster="c", broker="a", instance="2", peer="1"}', values: '1x4 0x30'}
      - {series: 'raftmq_raft_peer_answers{raftmq_cluster="c", broker="a", instance="1", peer="2"}', values: '1x4 0x30'}
      - {series: 'raftmq_raft_peer_lag_entries{raftmq_cluster="c", broker="a", instance="1", peer="2"}', values: '0x4 0+900x30'}
      - {series: 'raftmq_raft_peer_answers{raftmq_cluster="c", broker="a", instance="1", peer="3"}', values: '1x34'}
      - {series: 'raftmq_raft_peer_lag_entries{raftmq_cluster="c", broker="a", instance="1", peer="3"}', values: '0x4 5000x30'}
      - {series: 'raftmq_raft_peer_answers{raftmq_cluster="c", broker="a", instance="1", peer="4"}', values: '1x34'}
      - {series: 'raftmq_raft_peer_lag_entries{raftmq_cluster="c", broker="a", instance="1", peer="4"}', values: '0x4 5000 9x29'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftmqMemberLost, exp_alerts: []}
      - eval_time: 10m
        alertname: RaftmqMemberLost
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: a, peer: 2}
            exp_annotations:
              summary: node 2 of a of c does not answer
              description: Messages have one copy fewer, and a group of three cannot lose another member.
              runbook: broker/docs/monitoring.md#raftmqmemberlost
      - eval_time: 10m
        alertname: RaftmqUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: a, peer: 3}
            exp_annotations:
              summary: node 3 of a of c is not catching up
              description: It lacks 5000 entries, so messages have one copy fewer.
              runbook: broker/docs/monitoring.md#raftmqunderreplicated

  - name: elections again and again, and transfers that fight; two rolls hand over as often
    interval: 30s
    input_series:
      - {series: 'raftmq_raft_elections_total{raftmq_cluster="c", broker="a", instance="1", reason="timeout"}', values: '0+0.5x20'}
      - {series: 'raftmq_raft_elections_total{raftmq_cluster="c", broker="b", instance="1", reason="hand_over"}', values: '0x1 1x2 0x2 1x4 2 0x7'}
      - {series: 'raftmq_raft_elections_total{raftmq_cluster="c", broker="b", instance="2", reason="hand_over"}', values: '0x3 1x1 0x6 1x1 0x5'}
      - {series: 'raftmq_raft_elections_total{raftmq_cluster="c", broker="b", instance="3", reason="hand_over"}', values: '0x5 1x1 0x7 1 0x3'}
      - {series: 'raftmq_raft_elections_total{raftmq_cluster="c", broker="f", instance="1", reason="hand_over"}', values: '0x10 1 2 3 4x6'}
      - {series: 'raftmq_raft_elections_total{raftmq_cluster="c", broker="f", instance="2", reason="hand_over"}', values: '0x10 1 2 2 3x6'}
    alert_rule_test:
      - eval_time: 10m
        alertname: RaftmqManyElections
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: a of c keeps electing new leaders
              description: Clients wait during each election.
              runbook: broker/docs/monitoring.md#raftmqmanyelections
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: f}
            exp_annotations:
              summary: f of c keeps electing new leaders
              description: Clients wait during each election.
              runbook: broker/docs/monitoring.md#raftmqmanyelections

  - name: a vote that is withheld, and damage that stays; what was mended at once is no alert
    interval: 30s
    input_series:
      - {series: 'raftmq_raft_votes_withheld{instance="1"}', values: '0x4 1x40'}
      # A damaged place is not counted during a repair attempt.
      - {series: 'raftmq_log_damaged_places{instance="1"}', values: '0x4 1 0 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1'}
      - {series: 'raftmq_log_damaged_places{instance="2"}', values: '0x4 1 1 0x40'}
    alert_rule_test:
      - eval_time: 5m
        alertname: RaftmqVoteWithheld
        exp_alerts:
          - exp_labels: {severity: critical, instance: 1}
            exp_annotations:
              summary: 1 has lost the end of its log and does not vote
              description: If a second member is in this state, the group may have no leader.
              runbook: broker/docs/monitoring.md#raftmqvotewithheld
      - eval_time: 15m
        alertname: RaftmqRepairFailed
        exp_alerts:
          - exp_labels: {severity: critical, instance: 1}
            exp_annotations:
              summary: 1 cannot repair damage in its log
              description: Messages there cannot be read from this broker.
              runbook: broker/docs/monitoring.md#raftmqrepairfailed

  - name: the loss of a group is one alert, through a failover and for an hour
    interval: 30s
    input_series:
      - {series: 'raftmq_messages_skipped_total{broker="a", instance="1"}', values: '0x3 7 stale'}
      - {series: 'raftmq_group_last_loss_timestamp_seconds{broker="a", instance="1", group="g", topic="T"}', values: '_x4 120 stale'}
      - {series: 'raftmq_group_last_loss_timestamp_seconds{broker="a", instance="2", group="g", topic="T"}', values: '_x9 120x130'}
    alert_rule_test:
      - eval_time: 4m
        alertname: RaftmqMessagesLost
        exp_alerts: &lost
          - exp_labels: {severity: critical, broker: a, group: g, topic: T}
            exp_annotations:
              summary: a has deleted messages of T that group g had not read
              description: They were deleted or damaged before they were delivered.
              runbook: broker/docs/monitoring.md#raftmqmessageslost
      - {eval_time: 60m, alertname: RaftmqMessagesLost, exp_alerts: *lost}
      - {eval_time: 63m, alertname: RaftmqMessagesLost, exp_alerts: []}

  - name: messages that were skipped, timers and retries that were lost; an old loss is no alert
    interval: 30s
    input_series:
      - {series: 'raftmq_messages_skipped_total{instance="1"}', values: '0x4 7x10'}
      - {series: 'raftmq_timers_lost_total{instance="2"}', values: '0x4 1x10'}
      - {series: 'raftmq_pops_lost_total{instance="3"}', values: '0x4 1x10'}
      - {series: 'raftmq_messages_skipped_total{instance="4"}', values: '7x14'}
    alert_rule_test:
      - eval_time: 5m
        alertname: RaftmqMessagesLost
        exp_alerts:
          - exp_labels: {severity: critical, instance: 1}
            exp_annotations:
              summary: 1 has skipped messages that it no longer has
              description: They were deleted or damaged before they were delivered.
              runbook: broker/docs/monitoring.md#raftmqmessageslost
          - exp_labels: {severity: critical, instance: 2}
            exp_annotations:
              summary: 2 has skipped messages that it no longer has
              description: They were deleted or damaged before they were delivered.
              runbook: broker/docs/monitoring.md#raftmqmessageslost
          - exp_labels: {severity: critical, instance: 3}
            exp_annotations:
              summary: 3 has skipped messages that it no longer has
              description: They were deleted or damaged before they were delivered.
              runbook: broker/docs/monitoring.md#raftmqmessageslost

  - name: disks. One fills at 5 % an hour, one as fast but far from full, one moves up and down at two thirds
    interval: 5m
    input_series:
      - {series: 'raftmq_disk_size_bytes{instance="1", folder="commitlog"}', values: '1000x36'}
      - {series: 'raftmq_disk_size_bytes{instance="1", folder="store"}', values: '1000x36'}
      - {series: 'raftmq_disk_free_bytes{instance="1", folder="commitlog"}', values: '450-4.2x36'}
      - {series: 'raftmq_disk_free_bytes{instance="1", folder="store"}', values: '450-4.2x36'}
      - {series: 'raftmq_disk_size_bytes{instance="2", folder="commitlog"}', values: '1000x36'}
      - {series: 'raftmq_disk_free_bytes{instance="2", folder="commitlog"}', values: '900-4.2x36'}
      - {series: 'raftmq_disk_size_bytes{instance="3", folder="commitlog"}', values: '1000x36'}
      - {series: 'raftmq_disk_free_bytes{instance="3", folder="commitlog"}', values: '330 325 320 315 310 330 325 320 315 310 330 325 320 315 310 330 325 320 315 310 330 325 320 315 310 330 325 320 315 310 330 325 320 315 310 330 325'}
      - {series: 'raftmq_problem{instance="1", reason="DiskFull"}', values: '0x30 1x6'}
    alert_rule_test:
      - {eval_time: 50m, alertname: RaftmqDiskFilling, exp_alerts: []}
      - eval_time: 2h30m
        alertname: RaftmqDiskFilling
        exp_alerts:
          - exp_labels: {severity: warning, instance: 1}
            exp_annotations:
              summary: the disk of 1 is nearly full, or will be in four hours
              description: Consumed messages are then deleted before they expire. If that frees too little, sends are refused.
              runbook: broker/docs/monitoring.md#raftmqdiskfilling
      - {eval_time: 2h25m, alertname: RaftmqDiskFull, exp_alerts: []}
      - eval_time: 2h55m
        alertname: RaftmqDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: 1}
            exp_annotations:
              summary: the disk of 1 is full
              description: If this broker leads, new messages are refused.
              runbook: broker/docs/monitoring.md#raftmqdiskfull

  - name: refused requests; a pull that finds nothing is none, nor are figures of a topic without traffic
    interval: 30s
    input_series:
      - {series: 'raftmq_requests_total{raftmq_cluster="c", broker="a", code="SEND_MESSAGE_V2", result="SYSTEM_BUSY"}', values: '0+60x40'}
      - {series: 'raftmq_requests_total{raftmq_cluster="c", broker="a", code="PULL_MESSAGE", result="PULL_NOT_FOUND"}', values: '0+60x40'}
      - {series: 'raftmq_requests_total{raftmq_cluster="c", broker="a", code="VIEW_BROKER_STATS_DATA", result="SYSTEM_ERROR"}', values: '0+60x40'}
    alert_rule_test:
      - eval_time: 15m
        alertname: RaftmqRequestsRefused
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: a, result: SYSTEM_BUSY}
            exp_annotations:
              summary: a of c refuses requests with SYSTEM_BUSY
              description: 2.0 requests a second.
              runbook: broker/docs/monitoring.md#raftmqrequestsrefused

  - name: a group that stands still, one that is far behind and catches up, one that is a little behind
    interval: 1m
    input_series:
      - {series: 'raftmq_group_lag_seconds{raftmq_cluster="c", broker="a", group="stopped", topic="t"}', values: '0+60x60'}
      - {series: 'raftmq_group_lag_seconds{raftmq_cluster="c", broker="a", group="busy", topic="t"}', values: '9000-60x60'}
      - {series: 'raftmq_group_lag_seconds{raftmq_cluster="c", broker="a", group="well", topic="t"}', values: '0+1x60'}
    alert_rule_test:
      - {eval_time: 15m, alertname: RaftmqConsumerLagGrowing, exp_alerts: []}
      - eval_time: 30m
        alertname: RaftmqConsumerLagGrowing
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, group: stopped, topic: t}
            exp_annotations:
              summary: group stopped falls behind in t of c
              description: The next message to consume is 30m 0s old.
              runbook: broker/docs/monitoring.md#raftmqconsumerlaggrowing

  - name: dead letters; the leader changes, and old ones are told by another broker, with one that came in between
    interval: 1m
    input_series:
      - {series: 'raftmq_group_dead_letters_total{raftmq_cluster="c", broker="a", instance="1", group="new"}', values: '0x10 1x10'}
      - {series: 'raftmq_group_dead_letters_total{raftmq_cluster="c", broker="a", instance="1", group="old"}', values: '7x10 stale'}
      - {series: 'raftmq_group_dead_letters_total{raftmq_cluster="c", broker="a", instance="2", group="old"}', values: '_x10 7x10'}
      - {series: 'raftmq_group_dead_letters_total{raftmq_cluster="c", broker="a", instance="1", group="between"}', values: '7x10 stale'}
      - {series: 'raftmq_group_dead_letters_total{raftmq_cluster="c", broker="a", instance="2", group="between"}', values: '_x11 8x10'}
      # The next leader aggregates a different set of groups.
      - {series: 'raftmq_group_dead_letters_total{raftmq_cluster="c", broker="a", instance="1", group="(others)"}', values: '7x10 stale'}
      - {series: 'raftmq_group_dead_letters_total{raftmq_cluster="c", broker="a", instance="2", group="(others)"}', values: '_x10 9x10'}
    alert_rule_test:
      - eval_time: 13m
        alertname: RaftmqDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, group: between}
            exp_annotations:
              summary: group between of c has new dead letters
              description: They are kept in the topic %DLQ%between until they are redriven, consumed or purged.
              runbook: broker/docs/monitoring.md#raftmqdeadletters
          - exp_labels: {severity: warning, raftmq_cluster: c, group: new}
            exp_annotations:
              summary: group new of c has new dead letters
              description: They are kept in the topic %DLQ%new until they are redriven, consumed or purged.
              runbook: broker/docs/monitoring.md#raftmqdeadletters

  - name: the transactions of a producer group are one alert, through a failover and until they are decided
    interval: 30s
    input_series:
      - {series: 'raftmq_transactions_hanging{raftmq_cluster="c", broker="a", instance="1", producer_group="shop", topic="T"}', values: '2x3 stale'}
      - {series: 'raftmq_transactions_hanging{raftmq_cluster="c", broker="a", instance="2", producer_group="shop", topic="T"}', values: '_x6 2x3 stale'}
    alert_rule_test:
      - eval_time: 1m
        alertname: RaftmqTransactionsHang
        exp_alerts:
          - &hanging
            exp_labels: {severity: warning, raftmq_cluster: c, producer_group: shop}
            exp_annotations:
              summary: producer group shop of c does not decide its transactions
              description: Consumers do not get their messages, which stay on the disks until they are decided.
              runbook: broker/docs/monitoring.md#raftmqtransactionshang
      - {eval_time: 150s, alertname: RaftmqTransactionsHang, exp_alerts: [*hanging]}
      - {eval_time: 8m, alertname: RaftmqTransactionsHang, exp_alerts: []}

  - name: of three releases of the operator one has nobody who holds its lease, and one does not answer
    interval: 30s
    input_series:
      - {series: 'up{namespace="n", raftmq_operator="a", instance="1"}', values: '1x10 0x30'}
      - {series: 'raftmq_operator_lease_held{namespace="n", raftmq_operator="a", instance="1"}', values: '1x10 stale'}
      - {series: 'up{namespace="n", raftmq_operator="a", instance="2"}', values: '1x40'}
      - {series: 'raftmq_operator_lease_held{namespace="n", raftmq_operator="a", instance="2"}', values: '0x40'}
      - {series: 'up{namespace="n", raftmq_operator="b", instance="3"}', values: '1x10 0x30'}
      - {series: 'raftmq_operator_lease_held{namespace="n", raftmq_operator="b", instance="3"}', values: '1x10 stale'}
      - {series: 'up{namespace="n", raftmq_operator="c", instance="4"}', values: '1x40'}
      - {series: 'raftmq_operator_lease_held{namespace="n", raftmq_operator="c", instance="4"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: RaftmqOperatorAway, exp_alerts: []}
      - eval_time: 10m
        alertname: RaftmqOperatorAway
        exp_alerts:
          - exp_labels: {severity: warning, namespace: n, raftmq_operator: a}
            exp_annotations:
              summary: no operator manages the RaftClusters of release n/a
              description: Brokers keep running, but nothing is repaired, scaled or restarted, and clients may not find a new leader.
              runbook: broker/docs/monitoring.md#raftmqoperatoraway
          - exp_labels: {severity: warning, namespace: n, raftmq_operator: b}
            exp_annotations:
              summary: no operator manages the RaftClusters of release n/b
              description: Brokers keep running, but nothing is repaired, scaled or restarted, and clients may not find a new leader.
              runbook: broker/docs/monitoring.md#raftmqoperatoraway

  - name: there is no operator any more
    interval: 30s
    input_series:
      - {series: 'up{namespace="n", raftmq_operator="a", instance="1"}', values: '1x10 stale'}
      - {series: 'raftmq_operator_lease_held{namespace="n", raftmq_operator="a", instance="1"}', values: '1x10 stale'}
      - {series: 'up{job="another program"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: RaftmqOperatorAway, exp_alerts: []}
      - eval_time: 10m
        alertname: RaftmqOperatorAway
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: no operator manages the RaftClusters
              description: Brokers keep running, but nothing is repaired, scaled or restarted, and clients may not find a new leader.
              runbook: broker/docs/monitoring.md#raftmqoperatoraway

  - name: a roll that does not end, whatever it waits for; a paused cluster; one that is not ready; one that hibernates
    interval: 1m
    input_series:
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="c", raftmq_cluster="c", condition="ConfigApplied", status="False", reason="Rolling"}', values: '1x20 stale'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="c", raftmq_cluster="c", condition="ConfigApplied", status="False", reason="RollStopped"}', values: '_x21 1x40'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="paused", raftmq_cluster="paused", condition="ConfigApplied", status="False", reason="Paused"}', values: '1x60'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="c", raftmq_cluster="c", condition="Ready", status="False", reason="RollStopped"}', values: '1x60'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="paused", raftmq_cluster="paused", condition="Ready", status="True", reason="AllMembersReady"}', values: '1x60'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="asleep", raftmq_cluster="asleep", condition="Ready", status="False", reason="Hibernated"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 29m, alertname: RaftmqRollStuck, exp_alerts: []}
      - eval_time: 35m
        alertname: RaftmqRollStuck
        exp_alerts:
          - exp_labels: {severity: warning, namespace: n, cluster: c, raftmq_cluster: c}
            exp_annotations:
              summary: the newest specification of RaftCluster n/c has not reached all of its brokers
              description: Condition ConfigApplied says why.
              runbook: broker/docs/monitoring.md#raftmqrollstuck
      - eval_time: 20m
        alertname: RaftmqClusterNotReady
        exp_alerts:
          - exp_labels: {severity: warning, namespace: n, cluster: c, raftmq_cluster: c}
            exp_annotations:
              summary: RaftCluster n/c is not ready
              description: Condition Ready says why.
              runbook: broker/docs/monitoring.md#raftmqclusternotready

  - name: a deleted claim; one that goes with its pod at once, and a long move, are no alerts
    interval: 1m
    input_series:
      - {series: 'raftmq_operator_claim_deleted{namespace="n", raftmq_cluster="c", claim="data-c-a-0"}', values: '1x5'}
      - {series: 'raftmq_operator_claim_deleted{namespace="n", raftmq_cluster="c", claim="data-c-a-1"}', values: '_x5 1'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", raftmq_cluster="c", condition="ConfigApplied", status="False", reason="Pending"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 40m, alertname: RaftmqRollStuck, exp_alerts: []}
      - eval_time: 5m
        alertname: RaftmqClaimDeleted
        exp_alerts:
          - exp_labels: {severity: critical, namespace: n, raftmq_cluster: c, claim: data-c-a-0}
            exp_annotations:
              summary: claim data-c-a-0 of RaftCluster n/c was deleted
              description: Its volume is lost when its pod ends. Condition Degraded says how to save the data.
              runbook: broker/docs/monitoring.md#raftmqclaimdeleted

  - name: no pod of a cluster finds a node, so that Prometheus has no broker to ask; one that elects; one that hibernates
    interval: 1m
    input_series:
      - {series: 'up{namespace="n", raftmq_cluster="c", broker="a", instance="1"}', values: '1x4 stale'}
      - {series: 'raftmq_raft_role{role="LEADER", namespace="n", raftmq_cluster="c", broker="a", instance="1"}', values: '1x4 stale'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="c", raftmq_cluster="c", condition="Available", status="True", reason="LeadersPublished"}', values: '1x4 stale'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="c", raftmq_cluster="c", condition="Available", status="False", reason="NoLeader"}', values: '_x5 1x15'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="elects", raftmq_cluster="elects", condition="Available", status="False", reason="NoLeader"}', values: '_x5 1x2 stale'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="asleep", raftmq_cluster="asleep", condition="Available", status="False", reason="Hibernated"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: RaftmqNoLeader, exp_alerts: []}
      - {eval_time: 9m, alertname: RaftmqClusterUnavailable, exp_alerts: []}
      - eval_time: 15m
        alertname: RaftmqClusterUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, namespace: n, cluster: c, raftmq_cluster: c}
            exp_annotations:
              summary: clients of RaftCluster n/c cannot reach the leader of every group
              description: Condition Available says why.
              runbook: broker/docs/monitoring.md#raftmqclusterunavailable

  - name: topics that are not as they are specified; some were not for a moment
    interval: 1m
    input_series:
      - {series: 'raftmq_operator_cluster_resources{namespace="n", raftmq_cluster="c", instance="1", kind="RaftTopic", ready="false"}', values: '2x40'}
      - {series: 'raftmq_operator_cluster_resources{namespace="n", raftmq_cluster="c", instance="1", kind="RaftTopic", ready="true"}', values: '9x40'}
      - {series: 'raftmq_operator_cluster_resources{namespace="n", raftmq_cluster="c", instance="1", kind="RaftGroup", ready="false"}', values: '0x10 1x5 0x25'}
      - {series: 'raftmq_operator_cluster_resources{namespace="n", raftmq_cluster="c", instance="1", kind="RaftBackup", ready="false"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 14m, alertname: RaftmqTopicNotReady, exp_alerts: []}
      - eval_time: 30m
        alertname: RaftmqTopicNotReady
        exp_alerts:
          - exp_labels: {severity: warning, namespace: n, raftmq_cluster: c, kind: RaftTopic}
            exp_annotations:
              summary: 2 resources of kind RaftTopic for n/c are not ready
              description: Condition Ready of each says why.
              runbook: broker/docs/monitoring.md#raftmqtopicnotready

  - name: an archive that is behind, also under its next leader; one that was for a moment; one with a gap
    interval: 1m
    input_series:
      - {series: 'raftmq_archive_lag_seconds{raftmq_cluster="c", broker="a", instance="1"}', values: '0+60x4 0x10'}
      - {series: 'raftmq_archive_lag_seconds{raftmq_cluster="c", broker="a", instance="2"}', values: '0x4 300+60x10'}
      - {series: 'raftmq_archive_lag_seconds{raftmq_cluster="c", broker="b", instance="3"}', values: '5x6 90x3 5x5'}
      - {series: 'raftmq_archive_gaps{raftmq_cluster="c", broker="a", instance="2"}', values: '0x15'}
      - {series: 'raftmq_archive_gaps{raftmq_cluster="c", broker="b", instance="3"}', values: '0x6 1x2 0 1x4'}
    alert_rule_test:
      - {eval_time: 6m, alertname: RaftmqArchiveLagging, exp_alerts: []}
      - eval_time: 10m
        alertname: RaftmqArchiveLagging
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: the archive of a of c is behind
              description: A restore would lack the last 10m 0s.
              runbook: broker/docs/monitoring.md#raftmqarchivelagging
      - {eval_time: 6m, alertname: RaftmqArchiveGap, exp_alerts: []}
      - eval_time: 10m
        alertname: RaftmqArchiveGap
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: b}
            exp_annotations:
              summary: the archive of b of c has a gap
              description: A part of the log was deleted before it was uploaded, and cannot be restored.
              runbook: broker/docs/monitoring.md#raftmqarchivegap

  - name: deletions from an archive that keep failing; one that failed once; uploads that fail
    interval: 2m
    input_series:
      - {series: 'raftmq_archive_failures_total{operation="delete", raftmq_cluster="c", broker="a", instance="1"}', values: '0+1x90'}
      - {series: 'raftmq_archive_failures_total{operation="delete", raftmq_cluster="c", broker="b", instance="2"}', values: '0x5 1x85'}
      - {series: 'raftmq_archive_failures_total{operation="upload", raftmq_cluster="c", broker="b", instance="2"}', values: '0+1x90'}
    alert_rule_test:
      - {eval_time: 110m, alertname: RaftmqArchiveDeletionsFailing, exp_alerts: []}
      - eval_time: 150m
        alertname: RaftmqArchiveDeletionsFailing
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: a of c cannot delete from its archive
              description: The bucket grows, and keeps messages for longer than it should.
              runbook: broker/docs/monitoring.md#raftmqarchivedeletionsfailing

  - name: a cluster that never begins to archive, one that does, one that hibernates; an overdue backup
    interval: 1m
    input_series:
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="c", raftmq_cluster="c", condition="Archiving", status="False", reason="ArchiveStarting"}', values: '1x9 stale'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="c", raftmq_cluster="c", condition="Archiving", status="False", reason="ArchiveFailing"}', values: '_x10 1x30'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="new", raftmq_cluster="new", condition="Archiving", status="False", reason="ArchiveStarting"}', values: '1x9 stale'}
      - {series: 'raftmq_operator_cluster_condition{namespace="n", cluster="asleep", raftmq_cluster="asleep", condition="Archiving", status="Unknown", reason="NoLeader"}', values: '1x40'}
      - {series: 'raftmq_operator_cluster_resources{namespace="n", raftmq_cluster="c", instance="1", kind="RaftBackup", ready="false"}', values: '1x5 0x9 2x25'}
      - {series: 'raftmq_operator_cluster_resources{namespace="n", raftmq_cluster="c", instance="1", kind="RaftTopic", ready="false"}', values: '7x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: RaftmqClusterNotArchived
        exp_alerts:
          - exp_labels: {severity: warning, namespace: n, cluster: c, raftmq_cluster: c}
            exp_annotations:
              summary: RaftCluster n/c has spec.backup, but does not upload its log
              description: Condition Archiving says why.
              runbook: broker/docs/monitoring.md#raftmqclusternotarchived
      - {eval_time: 25m, alertname: RaftmqBackupOverdue, exp_alerts: []}
      - eval_time: 35m
        alertname: RaftmqBackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, namespace: n, raftmq_cluster: c}
            exp_annotations:
              summary: 2 RaftBackups of n/c cannot make a backup that is due
              description: Condition Ready of each says why.
              runbook: broker/docs/monitoring.md#raftmqbackupoverdue

  - name: nobody reports the lag for a minute of a failover; staging has the same names and no lag
    interval: 30s
    input_series:
      - {series: 'raftmq_group_lag_seconds{namespace="prod", raftmq_cluster="c", broker="a", instance="1", group="g", topic="t"}', values: '0+30x59 stale'}
      - {series: 'raftmq_group_lag_seconds{namespace="prod", raftmq_cluster="c", broker="a", instance="2", group="g", topic="t"}', values: '_x62 1860+30x20'}
      - {series: 'raftmq_group_lag_seconds{namespace="prod", raftmq_cluster="c", broker="b", instance="4", group="g", topic="t"}', values: '0x82'}
      - {series: 'raftmq_group_lag_seconds{namespace="staging", raftmq_cluster="c", broker="a", instance="1", group="g", topic="t"}', values: '0x82'}
    alert_rule_test:
      - eval_time: 32m
        alertname: RaftmqConsumerLagGrowing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, group: g, topic: t}
            exp_annotations:
              summary: group g falls behind in t of prod/c
              description: The next message to consume is 32m 0s old.
              runbook: broker/docs/monitoring.md#raftmqconsumerlaggrowing

  - name: the lag of the last leader is kept for five minutes, but not that of a deleted group
    interval: 1m
    input_series:
      - {series: 'raftmq_group_lag_messages{broker="a", instance="1", group="g", topic="t"}', values: '900x1 stale'}
      - {series: 'raftmq_group_lag_messages{broker="a", instance="2", group="g", topic="t"}', values: '_x2 30x1 stale'}
      - {series: 'raftmq_group_lag_messages{broker="b", instance="4", group="g", topic="t"}', values: '4x12'}
      - {series: 'raftmq_group_lag_messages{broker="b", instance="4", group="deleted", topic="t"}', values: '7x3 stale'}
      - {series: 'raftmq_group_members{broker="a", instance="2", group="g"}', values: '_x2 3x1 stale'}
    promql_expr_test:
      - {expr: sum(group_topic:raftmq_group_lag_messages:sum), eval_time: 3m, exp_samples: [{value: 41}]}
      - {expr: sum(group_topic:raftmq_group_lag_messages:sum), eval_time: 4m, exp_samples: [{value: 34}]}
      - {expr: sum(group_topic:raftmq_group_lag_messages:sum), eval_time: 10m, exp_samples: [{value: 4}]}
      - {expr: sum(group:raftmq_group_members:max), eval_time: 4m, exp_samples: [{value: 3}]}

  - name: a failover interrupts no alert about members or the archive, and its time is recorded
    interval: 30s
    input_series:
      - {series: 'raftmq_raft_has_quorum{namespace="prod", raftmq_cluster="c", broker="a", instance="1"}', values: '1x19 stale'}
      - {series: 'raftmq_raft_term{namespace="prod", raftmq_cluster="c", broker="a", instance="1"}', values: '7x19 stale'}
      - {series: 'raftmq_raft_peer_answers{namespace="prod", raftmq_cluster="c", broker="a", instance="1", peer="4"}', values: '1x19 stale'}
      - {series: 'raftmq_raft_peer_lag_entries{namespace="prod", raftmq_cluster="c", broker="a", instance="1", peer="4"}', values: '5000x19 stale'}
      - {series: 'raftmq_raft_peer_answers{namespace="prod", raftmq_cluster="c", broker="a", instance="1", peer="5"}', values: '0x19 stale'}
      - {series: 'raftmq_archive_lag_seconds{namespace="prod", raftmq_cluster="c", broker="a", instance="1"}', values: '0+30x19 stale'}
      - {series: 'raftmq_raft_has_quorum{namespace="prod", raftmq_cluster="c", broker="a", instance="2"}', values: '0x21 1x10'}
      - {series: 'raftmq_raft_term{namespace="prod", raftmq_cluster="c", broker="a", instance="2"}', values: '7x19 8 9x11'}
      - {series: 'raftmq_raft_peer_answers{namespace="prod", raftmq_cluster="c", broker="a", instance="2", peer="4"}', values: '_x22 1x10'}
      - {series: 'raftmq_raft_peer_lag_entries{namespace="prod", raftmq_cluster="c", broker="a", instance="2", peer="4"}', values: '_x22 5000x10'}
      - {series: 'raftmq_raft_peer_answers{namespace="prod", raftmq_cluster="c", broker="a", instance="2", peer="5"}', values: '_x22 0x10'}
      - {series: 'raftmq_archive_lag_seconds{namespace="prod", raftmq_cluster="c", broker="a", instance="2"}', values: '0x21 660+30x10'}
    promql_expr_test:
      - expr: sum by (alertname) (count_over_time(ALERTS{alertstate="firing", namespace!=""}[2m59s]))
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RaftmqMemberLost"}', value: 6}
          - {labels: '{alertname="RaftmqUnderReplicated"}', value: 6}
          - {labels: '{alertname="RaftmqArchiveLagging"}', value: 6}
      - {expr: 'sum(sum_over_time(broker:raftmq_raft_new_leader:timestamp[1h]))', eval_time: 15m, exp_samples: [{value: 660}]}

  - name: a backlog is one alert, through a failover, first a warning and then a refusal, until it is gone
    interval: 30s
    input_series:
      - series: 'raftmq_backlog_remaining_seconds{namespace="prod", raftmq_cluster="c", broker="a", instance="1", group="billing", topic="T"}'
        values: '7200x3 stale'
      # At its limit, a backlog that is slowly consumed is refused only now and then.
      - series: 'raftmq_backlog_remaining_seconds{namespace="prod", raftmq_cluster="c", broker="a", instance="2", group="billing", topic="T"}'
        values: '_x6 7200x3 0 1 0 1 stale'
    alert_rule_test:
      - eval_time: 0m
        alertname: RaftmqUnreadAtRisk
        exp_alerts:
          - &at_risk
            exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, broker: a, group: billing, topic: T}
            exp_annotations:
              summary: a of prod/c is filling up with the backlog of group billing in T
              description: The sends that add to it will be refused in about 2h 0m 0s.
              runbook: broker/docs/monitoring.md#raftmqunreadatrisk
      - {eval_time: 150s, alertname: RaftmqUnreadAtRisk, exp_alerts: [*at_risk]}
      - {eval_time: 3m, alertname: RaftmqUnreadAtRisk, exp_alerts: [*at_risk]}
      - {eval_time: 270s, alertname: RaftmqTopicRefused, exp_alerts: []}
      - eval_time: 5m
        alertname: RaftmqTopicRefused
        exp_alerts:
          - &refused
            exp_labels: {severity: critical, namespace: prod, raftmq_cluster: c, broker: a, group: billing, topic: T}
            exp_annotations:
              summary: a of prod/c refuses sends because of the backlog of group billing in T
              description: Nothing is deleted. Those sends go on once the backlog shrinks or the disks are enlarged.
              runbook: broker/docs/monitoring.md#raftmqtopicrefused
      - {eval_time: 5m, alertname: RaftmqUnreadAtRisk, exp_alerts: []}
      - {eval_time: 330s, alertname: RaftmqUnreadAtRisk, exp_alerts: []}
      - {eval_time: 330s, alertname: RaftmqTopicRefused, exp_alerts: [*refused]}
      - {eval_time: 450s, alertname: RaftmqTopicRefused, exp_alerts: [*refused]}
      - {eval_time: 10m, alertname: RaftmqTopicRefused, exp_alerts: []}
      - {eval_time: 10m, alertname: RaftmqUnreadAtRisk, exp_alerts: []}

  - name: a backlog without a group is refused by a new leader, while the warning of the former one is still known
    interval: 30s
    input_series:
      - {series: 'raftmq_backlog_remaining_seconds{raftmq_cluster="c", broker="a", instance="1", topic="T"}', values: '20x2 stale'}
      - {series: 'raftmq_backlog_remaining_seconds{raftmq_cluster="c", broker="a", instance="2", topic="T"}', values: '_x3 0x3'}
    alert_rule_test:
      - {eval_time: 90s, alertname: RaftmqUnreadAtRisk, exp_alerts: []}
      - eval_time: 90s
        alertname: RaftmqTopicRefused
        exp_alerts:
          - exp_labels: {severity: critical, raftmq_cluster: c, broker: a, topic: T}
            exp_annotations:
              summary: a of c refuses sends because of the backlog in T
              description: Nothing is deleted. Those sends go on once the backlog shrinks or the disks are enlarged.
              runbook: broker/docs/monitoring.md#raftmqtopicrefused

  - name: what can go wrong around a restore; a standby that keeps up and a group that fills up are no alert
    interval: 1m
    input_series:
      - {series: 'raftmq_problem{namespace="prod", instance="1", reason="ArchiveDamaged"}', values: '0x33 1x2'}
      - {series: 'raftmq_problem{namespace="prod", instance="1", reason="NameTaken"}', values: '1x35'}
      - {series: 'raftmq_problem{namespace="prod", instance="1", reason="VotersMissing"}', values: '1x35'}
      - {series: 'raftmq_problem{namespace="staging", instance="1", reason="VotersMissing"}', values: '0x15 1x20'}
      - {series: 'raftmq_standby_reached_timestamp_seconds{namespace="prod", instance="1"}', values: '60x35'}
      - {series: 'raftmq_standby_reached_timestamp_seconds{namespace="staging", instance="1"}', values: '0+60x35'}
    alert_rule_test:
      - eval_time: 35m
        alertname: RaftmqArchiveDamaged
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, instance: 1, reason: ArchiveDamaged}
            exp_annotations:
              summary: the archive of prod/1 has lost objects
              description: Some moments or backups cannot be restored.
              runbook: broker/docs/monitoring.md#raftmqarchivedamaged
      - eval_time: 35m
        alertname: RaftmqStandbyLagging
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, instance: 1}
            exp_annotations:
              summary: the standby prod/1 is behind
              description: A promotion without its archive would lose more than five minutes.
              runbook: broker/docs/monitoring.md#raftmqstandbylagging
      - eval_time: 35m
        alertname: RaftmqNameTaken
        exp_alerts:
          - exp_labels: {severity: critical, namespace: prod, instance: 1, reason: NameTaken}
            exp_annotations:
              summary: another group has the broker name of prod/1
              description: Clients are not told of this broker.
              runbook: broker/docs/monitoring.md#raftmqnametaken
      - eval_time: 35m
        alertname: RaftmqVotersMissing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, instance: 1, reason: VotersMissing}
            exp_annotations:
              summary: the group of prod/1 has fewer voters than its configuration lists
              description: It bears fewer failures than it should.
              runbook: broker/docs/monitoring.md#raftmqvotersmissing

  - name: other broker names; a restart and a change on its way are no alert
    interval: 1m
    input_series:
      - {series: 'raftmq_other_broker_names{namespace="prod", raftmq_cluster="c", broker="a", state="down"}', values: '1x15'}
      - {series: 'raftmq_other_broker_names{namespace="staging", raftmq_cluster="c", broker="a", state="down"}', values: '0x12 1x3'}
      - {series: 'raftmq_other_broker_names{namespace="prod", raftmq_cluster="c", broker="a", state="other_users"}', values: '1x15'}
      - {series: 'raftmq_other_broker_names{namespace="staging", raftmq_cluster="c", broker="a", state="other_users"}', values: '0x12 1x3'}
    alert_rule_test:
      - eval_time: 15m
        alertname: RaftmqBrokerNameDown
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: prod/a misses another broker name
              description: Its lag is not counted, and sends of ordered topics may fail.
              runbook: broker/docs/monitoring.md#raftmqbrokernamedown
      - eval_time: 15m
        alertname: RaftmqUsersDiffer
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: prod/a has other users or rules than another broker name
              description: A revoked user may still work, or a consumer may be locked out.
              runbook: broker/docs/monitoring.md#raftmqusersdiffer

  - name: what a single broker takes for normal; a roll, a former leader and a burst are no alert
    interval: 1m
    input_series:
      - {series: 'raftmq_setting_digest{namespace="prod", raftmq_cluster="c", broker="a", instance="1", key="archiveUrl"}', values: '7x40'}
      - {series: 'raftmq_setting_digest{namespace="prod", raftmq_cluster="c", broker="a", instance="2", key="archiveUrl"}', values: '0x40'}
      - {series: 'raftmq_setting_digest{namespace="staging", raftmq_cluster="c", broker="a", instance="1", key="archiveUrl"}', values: '7x40'}
      - {series: 'raftmq_setting_digest{namespace="staging", raftmq_cluster="c", broker="a", instance="2", key="archiveUrl"}', values: '7x30 9x10'}
      # Only one broker of prod tells its value in force. Those of spelled write one value in two ways.
      - {series: 'raftmq_setting_in_force_digest{namespace="prod", raftmq_cluster="c", broker="a", instance="1", key="archiveUrl"}', values: '5x40'}
      - {series: 'raftmq_setting_digest{namespace="spelled", raftmq_cluster="c", broker="a", instance="1", key="archiveUrl"}', values: '7x40'}
      - {series: 'raftmq_setting_digest{namespace="spelled", raftmq_cluster="c", broker="a", instance="2", key="archiveUrl"}', values: '9x40'}
      - {series: 'raftmq_setting_in_force_digest{namespace="spelled", raftmq_cluster="c", broker="a", instance="1", key="archiveUrl"}', values: '5x40'}
      - {series: 'raftmq_setting_in_force_digest{namespace="spelled", raftmq_cluster="c", broker="a", instance="2", key="archiveUrl"}', values: '5x40'}
      - {series: 'raftmq_routes_missing{namespace="prod", raftmq_cluster="c", broker="a", instance="1"}', values: '2x40'}
      - {series: 'raftmq_raft_has_quorum{namespace="prod", raftmq_cluster="c", broker="a", instance="1"}', values: '1x40'}
      - {series: 'raftmq_routes_missing{namespace="staging", raftmq_cluster="c", broker="a", instance="1"}', values: '2x40'}
      - {series: 'raftmq_raft_has_quorum{namespace="staging", raftmq_cluster="c", broker="a", instance="1"}', values: '0x40'}
      - {series: 'raftmq_copies_missing{namespace="prod", raftmq_cluster="c", broker="a", instance="1"}', values: '1x40'}
      - {series: 'raftmq_copies_missing{namespace="staging", raftmq_cluster="c", broker="a", instance="1"}', values: '0x37 1x3'}
      - {series: 'raftmq_quota_exceeded_total{namespace="prod", raftmq_cluster="c", quota="quotaSendBytesPerUser", result="refused"}', values: '0+9x40'}
      - {series: 'raftmq_quota_exceeded_total{namespace="staging", raftmq_cluster="c", quota="quotaSendBytesPerUser", result="refused"}', values: '0x38 500x2'}
    alert_rule_test:
      - eval_time: 40m
        alertname: RaftmqSettingsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, broker: a, key: archiveUrl}
            exp_annotations:
              summary: the brokers of prod/a differ in archiveUrl
              description: What is kept, backed up or checked depends on which of them leads.
              runbook: broker/docs/monitoring.md#raftmqsettingsdiffer
      - eval_time: 40m
        alertname: RaftmqRouteMissing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c}
            exp_annotations:
              summary: a name server of prod/c lacks a broker name
              description: Clients that ask it neither send to that broker name nor consume from it.
              runbook: broker/docs/monitoring.md#raftmqroutemissing
      - eval_time: 40m
        alertname: RaftmqCopiesMissing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, broker: a}
            exp_annotations:
              summary: the master of prod/a lacks a slave in sync
              description: Sends are refused, end with SLAVE_NOT_AVAILABLE, or have fewer copies than they should.
              runbook: broker/docs/monitoring.md#raftmqcopiesmissing
      - eval_time: 40m
        alertname: RaftmqQuotaRefusing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, quota: quotaSendBytesPerUser}
            exp_annotations:
              summary: quotaSendBytesPerUser keeps refusing clients of prod/c
              description: An application wants more than its quota allows.
              runbook: broker/docs/monitoring.md#raftmqquotarefusing

  - name: different subscriptions; a rolling release is no alert
    interval: 1m
    input_series:
      - {series: 'raftmq_group_subscriptions_differ{raftmq_cluster="c", instance="1", group="split"}', values: '1x15'}
      - {series: 'raftmq_group_subscriptions_differ{raftmq_cluster="c", instance="2", group="split"}', values: '1x15'}
      - {series: 'raftmq_group_subscriptions_differ{raftmq_cluster="c", instance="1", group="rolling"}', values: '_x10 1x5'}
    alert_rule_test:
      - eval_time: 15m
        alertname: RaftmqSubscriptionsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, group: split}
            exp_annotations:
              summary: members of group split of c have different subscriptions
              description: Messages that only some members subscribe to wait until all do.
              runbook: broker/docs/monitoring.md#raftmqsubscriptionsdiffer

  - name: a forgotten lane, also through a failover; a canary that starts late is no alert
    interval: 1m
    input_series:
      - {series: 'raftmq_lane_forgotten_messages{raftmq_cluster="c", instance="1", group="gray"}', values: '4x5 stale'}
      - {series: 'raftmq_lane_forgotten_messages{raftmq_cluster="c", instance="2", group="gray"}', values: '_x7 4x8'}
      - {series: 'raftmq_lane_forgotten_messages{raftmq_cluster="c", instance="2", group="late"}', values: '_x10 1x5'}
    alert_rule_test:
      - eval_time: 15m
        alertname: RaftmqLaneForgotten
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_cluster: c, group: gray}
            exp_annotations:
              summary: no canary reads lane gray of c
              description: Its marked messages reach nobody until a canary runs, or the lane is removed.
              runbook: broker/docs/monitoring.md#raftmqlaneforgotten

  - name: the catalog; a resize that ends soon is no alert
    interval: 1m
    input_series:
      - {series: 'raftmq_catalog_waits{namespace="prod", raftmq_cluster="c", broker="a", what="changes"}', values: '1x20'}
      - {series: 'raftmq_catalog_waits{namespace="prod", raftmq_cluster="c", broker="a", what="resizes"}', values: '0x17 1x3'}
    alert_rule_test:
      - eval_time: 20m
        alertname: RaftmqCatalogWaits
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, raftmq_cluster: c, broker: a, what: changes}
            exp_annotations:
              summary: prod/a waits with changes of the catalog
              description: It may lack a change, or an ordered topic keeps its old queues.
              runbook: broker/docs/monitoring.md#raftmqcatalogwaits

  - name: problems that brokers report; deliberate ones and short ones are no alert
    interval: 1m
    input_series:
      - {series: 'raftmq_problem{namespace="prod", instance="1", reason="ClockSkew"}', values: '1x10'}
      - {series: 'raftmq_problem{namespace="prod", instance="1", reason="WriteForbidden"}', values: '1x10'}
      - {series: 'raftmq_problem{namespace="prod", instance="1", reason="ReadForbidden"}', values: '1x10'}
      - {series: 'raftmq_problem{namespace="prod", instance="1", reason="FilesRemoved"}', values: '0x7 1x2'}
      - {series: 'raftmq_problem{namespace="prod", instance="2", reason="LogGap"}', values: '1x10'}
      - {series: 'raftmq_problem{namespace="prod", instance="2", reason="LogDiffers"}', values: '1x10'}
      - {series: 'raftmq_raft_checksum_mismatches_total{namespace="prod", instance="1"}', values: '0x4 1x5'}
      - {series: 'raftmq_raft_checksum_mismatches_total{namespace="staging", instance="1"}', values: '1x10'}
      - {series: 'raftmq_problem{namespace="staging", instance="1", reason="ClockSkew"}', values: '0x6 1x3'}
      - {series: 'raftmq_problem{namespace="staging", instance="2", reason="LogGap"}', values: '0x6 1x3'}
      - {series: 'raftmq_problem{namespace="prod", instance="3", reason="DiskFull"}', values: '1x10'}
      - {series: 'raftmq_disk_full{namespace="prod", instance="3"}', values: '0x6 1x3'}
      - {series: 'raftmq_log_lines_dropped_total{namespace="prod", instance="1"}', values: '0x4 50x5'}
      - {series: 'raftmq_log_lines_dropped_total{namespace="staging", instance="1"}', values: '50x10'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing", namespace!=""})', eval_time: 8m, exp_samples: [{value: 7}]}
    alert_rule_test:
      - eval_time: 8m
        alertname: RaftmqClockSkew
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, instance: 1, reason: ClockSkew}
            exp_annotations:
              summary: the clock of prod/1 disagrees with the others, or has jumped
              description: The broker deletes nothing by age meanwhile, so its disk fills up.
              runbook: broker/docs/monitoring.md#raftmqclockskew
      - eval_time: 8m
        alertname: RaftmqFilesRemoved
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, instance: 1, reason: FilesRemoved}
            exp_annotations:
              summary: another program has deleted files of prod/1
              description: Messages are lost if it deletes the same files at all members.
              runbook: broker/docs/monitoring.md#raftmqfilesremoved
      - eval_time: 8m
        alertname: RaftmqLogDiffers
        exp_alerts:
          - exp_labels: {severity: critical, namespace: prod, instance: 2, reason: LogDiffers}
            exp_annotations:
              summary: the log of prod/2 differs from that of another member
              description: Consumers may get changed messages from this broker.
              runbook: broker/docs/monitoring.md#raftmqlogdiffers
      - eval_time: 8m
        alertname: RaftmqChecksumMismatch
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, instance: 1}
            exp_annotations:
              summary: bytes change on their way to prod/1
              description: They were sent again, but a network or a machine is faulty.
              runbook: broker/docs/monitoring.md#raftmqchecksummismatch
      - eval_time: 8m
        alertname: RaftmqLogGap
        exp_alerts:
          - exp_labels: {severity: critical, namespace: prod, instance: 2, reason: LogGap}
            exp_annotations:
              summary: a part of the log of prod/2 is missing or damaged
              description: No other member has supplied it, so consumers cannot get the messages there from this broker.
              runbook: broker/docs/monitoring.md#raftmqloggap
      - eval_time: 7m
        alertname: RaftmqDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, namespace: prod, instance: 3}
            exp_annotations:
              summary: the disk of prod/3 is full
              description: If this broker leads, new messages are refused.
              runbook: broker/docs/monitoring.md#raftmqdiskfull
      - eval_time: 8m
        alertname: RaftmqLogLinesDropped
        exp_alerts:
          - exp_labels: {severity: warning, namespace: prod, instance: 1}
            exp_annotations:
              summary: prod/1 has dropped lines of its log output
              description: Nobody reads its standard error, or not fast enough. Messages are not affected.
              runbook: broker/docs/monitoring.md#raftmqloglinesdropped

  - name: watches that keep failing in one namespace and in all; one that failed while the API server restarted
    interval: 1m
    input_series:
      - {series: 'raftmq_operator_watch_failing{raftmq_operator="a", instance="1", namespace="shop", resource="pods"}', values: '1x10'}
      - {series: 'raftmq_operator_watch_failing{raftmq_operator="a", instance="2", namespace="shop", resource="pods"}', values: '0x10'}
      - {series: 'raftmq_operator_watch_failing{raftmq_operator="a", instance="1", namespace="bank", resource="pods"}', values: '0x5 1x2 0'}
      - {series: 'raftmq_operator_watch_failing{raftmq_operator="b", instance="3", resource="secrets"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: RaftmqOperatorWatchFailing
        exp_alerts:
          - exp_labels: {severity: warning, raftmq_operator: a, namespace: shop, resource: pods}
            exp_annotations:
              summary: the operator cannot watch pods in namespace shop
              description: It does not see changes of them. Its log has the answer of the API server.
              runbook: broker/docs/monitoring.md#raftmqoperatorwatchfailing
          - exp_labels: {severity: warning, raftmq_operator: b, resource: secrets}
            exp_annotations:
              summary: the operator cannot watch secrets in all namespaces
              description: It does not see changes of them. Its log has the answer of the API server.
              runbook: broker/docs/monitoring.md#raftmqoperatorwatchfailing
