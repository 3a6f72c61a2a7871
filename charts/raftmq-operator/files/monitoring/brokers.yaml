# Prometheus rules for brokers. The chart turns them into a PrometheusRule; without Kubernetes, `rule_files` accepts
# this file as it is. Targets need the labels `raftmq_cluster` and `broker` (the broker name), and may have `namespace`.
# broker/docs/monitoring.md says what to do about each alert, and tests/monitoring has the tests.
#
# Some values come only from the leader, so in a failover nobody reports them for a scrape or two. That would end an
# alert and restart its wait. `X or (last_over_time(X[5m]) unless on (..., broker) X)` keeps the last values of a broker
# name until its next leader reports any. X is a recorded series, so that the last value is that of the last leader.
groups:
  - name: raftmq-recorded
    rules:
      - record: broker:raftmq_stored_messages:rate5m
        expr: sum by (namespace, raftmq_cluster, broker) (rate(raftmq_messages_stored_total[5m]))
      - record: broker:raftmq_pulled_messages:rate5m
        expr: sum by (namespace, raftmq_cluster, broker) (rate(raftmq_messages_pulled_total[5m]))
      - record: broker_le:raftmq_send_seconds_bucket:rate5m
        expr: sum by (namespace, raftmq_cluster, broker, le) (rate(raftmq_send_seconds_bucket[5m]))
      # Valid requests that are refused. A pull that finds no message does not count, nor does SYSTEM_ERROR for
      # statistics of a topic without traffic, which RocketMQ's exporter requests all the time.
      - record: broker_result:raftmq_requests_refused:rate5m
        expr: >-
          sum by (namespace, raftmq_cluster, broker, result) (
          rate(raftmq_requests_total{result=~"SYSTEM_ERROR|SYSTEM_BUSY|SERVICE_NOT_AVAILABLE|FLOW_CONTROL",
          code!="VIEW_BROKER_STATS_DATA"}[5m]))
      - record: topic:raftmq_topic_stored_messages:rate5m
        expr: sum by (namespace, raftmq_cluster, topic) (rate(raftmq_topic_stored_messages_total[5m]))
      - record: group_topic:raftmq_group_pulled_messages:rate5m
        expr: sum by (namespace, raftmq_cluster, group, topic) (rate(raftmq_group_pulled_messages_total[5m]))
      # Two members may report themselves as leader for a moment, hence the maximum.
      - record: broker_group_topic:raftmq_group_lag_messages:max
        expr: max by (namespace, raftmq_cluster, broker, group, topic) (raftmq_group_lag_messages)
      - record: broker_group_topic:raftmq_group_lag_seconds:max
        expr: max by (namespace, raftmq_cluster, broker, group, topic) (raftmq_group_lag_seconds)
      - record: broker_group:raftmq_group_members:max
        expr: max by (namespace, raftmq_cluster, broker, group) (raftmq_group_members)
      # Each broker name has its own queues, hence the sum.
      - record: group_topic:raftmq_group_lag_messages:sum
        expr: >-
          sum by (namespace, raftmq_cluster, group, topic) (
          broker_group_topic:raftmq_group_lag_messages:max
          or (last_over_time(broker_group_topic:raftmq_group_lag_messages:max[5m])
          unless on (namespace, raftmq_cluster, broker) broker_group_topic:raftmq_group_lag_messages:max))
      - record: group_topic:raftmq_group_lag_seconds:max
        expr: >-
          max by (namespace, raftmq_cluster, group, topic) (
          broker_group_topic:raftmq_group_lag_seconds:max
          or (last_over_time(broker_group_topic:raftmq_group_lag_seconds:max[5m])
          unless on (namespace, raftmq_cluster, broker) broker_group_topic:raftmq_group_lag_seconds:max))
      # A consumer connects to every broker name.
      - record: group:raftmq_group_members:max
        expr: >-
          max by (namespace, raftmq_cluster, group) (
          broker_group:raftmq_group_members:max
          or (last_over_time(broker_group:raftmq_group_members:max[5m])
          unless on (namespace, raftmq_cluster, broker) broker_group:raftmq_group_members:max))
      # The counter is part of the replicated state, so the next leader continues it. Counted per broker, everything
      # before a broker's first scrape would be missing, and everything under another leader would be counted again.
      - record: broker_group:raftmq_group_dead_letters:max
        expr: max by (namespace, raftmq_cluster, broker, group) (raftmq_group_dead_letters_total)
      - record: broker_group:raftmq_group_retries:max
        expr: max by (namespace, raftmq_cluster, broker, group) (raftmq_group_retries_total)
      - record: broker_group_topic:raftmq_group_last_loss:timestamp
        expr: max by (namespace, raftmq_cluster, broker, group, topic) (max_over_time(raftmq_group_last_loss_timestamp_seconds[5m]))
      # A leader that is cut off from all others cannot tell which one is down.
      - record: broker_peer:raftmq_raft_peer_answers:min
        expr: >-
          min by (namespace, raftmq_cluster, broker, peer) (raftmq_raft_peer_answers and ignoring (peer) raftmq_raft_has_quorum == 1)
      - record: broker_peer:raftmq_raft_peer_lag_entries:min
        expr: min by (namespace, raftmq_cluster, broker, peer) (raftmq_raft_peer_lag_entries and raftmq_raft_peer_answers == 1)
      # Followers report 0.
      - record: broker:raftmq_archive_lag_seconds:max
        expr: max by (namespace, raftmq_cluster, broker) (raftmq_archive_lag_seconds unless raftmq_raft_has_quorum == 0)
      - record: broker:raftmq_raft_leader_term:max
        expr: max by (namespace, raftmq_cluster, broker) (raftmq_raft_term and raftmq_raft_has_quorum == 1)
      # One sample for each new leader, with the time at which it was first seen. The offset skips this evaluation.
      - record: broker:raftmq_raft_new_leader:timestamp
        expr: >-
          time() + 0 * (broker:raftmq_raft_leader_term:max > last_over_time(broker:raftmq_raft_leader_term:max[1d] offset 1ms))

  - name: raftmq-brokers
    rules:
      - alert: RaftmqNoLeader
        expr: >-
          max by (namespace, raftmq_cluster, broker) (up{raftmq_cluster!=""})
          unless on (namespace, raftmq_cluster, broker) raftmq_raft_role{role="LEADER"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} has no leader"
          description: Nothing is stored, and consumers cannot commit offsets.
          runbook: broker/docs/monitoring.md#raftmqnoleader
      - alert: RaftmqNoQuorum
        expr: >-
          max by (namespace, raftmq_cluster, broker) (raftmq_raft_has_quorum) == 0
          and on (namespace, raftmq_cluster, broker) raftmq_raft_role{role="LEADER"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the leader of {{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} has no quorum"
          description: Nothing is stored until more of its members answer.
          runbook: broker/docs/monitoring.md#raftmqnoquorum
      - alert: RaftmqMemberLost
        expr: >-
          (broker_peer:raftmq_raft_peer_answers:min
          or (last_over_time(broker_peer:raftmq_raft_peer_answers:min[2m])
          unless on (namespace, raftmq_cluster, broker) broker_peer:raftmq_raft_peer_answers:min)) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.peer }} of {{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} does not answer"
          description: Messages have one copy fewer, and a group of three cannot lose another member.
          runbook: broker/docs/monitoring.md#raftmqmemberlost
      - alert: RaftmqUnderReplicated
        expr: >-
          (broker_peer:raftmq_raft_peer_lag_entries:min
          or (last_over_time(broker_peer:raftmq_raft_peer_lag_entries:min[2m])
          unless on (namespace, raftmq_cluster, broker) broker_peer:raftmq_raft_peer_lag_entries:min)) > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.peer }} of {{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} is not catching up"
          description: It lacks {{ $value }} entries, so messages have one copy fewer.
          runbook: broker/docs/monitoring.md#raftmqunderreplicated
      - alert: RaftmqManyElections
        # A rolling restart spreads its transfers over the brokers. Transfers that fight keep returning to the same one.
        expr: >-
          sum by (namespace, raftmq_cluster, broker) (increase(raftmq_raft_elections_total{reason!="hand_over"}[10m])) > 3
          or max by (namespace, raftmq_cluster, broker) (increase(raftmq_raft_elections_total{reason="hand_over"}[10m])) > 3.5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} keeps electing new leaders"
          description: Clients wait during each election.
          runbook: broker/docs/monitoring.md#raftmqmanyelections
      - alert: RaftmqVoteWithheld
        expr: raftmq_raft_votes_withheld == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} has lost the end of its log and does not vote"
          description: If a second member is in this state, the group may have no leader.
          runbook: broker/docs/monitoring.md#raftmqvotewithheld
      - alert: RaftmqRepairFailed
        expr: max_over_time(raftmq_log_damaged_places[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} cannot repair damage in its log"
          description: Messages there cannot be read from this broker.
          runbook: broker/docs/monitoring.md#raftmqrepairfailed
      - alert: RaftmqLogGap
        expr: raftmq_problem{reason="LogGap"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "a part of the log of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} is missing or damaged"
          description: No other member has supplied it, so consumers cannot get the messages there from this broker.
          runbook: broker/docs/monitoring.md#raftmqloggap
      - alert: RaftmqLogDiffers
        expr: raftmq_problem{reason="LogDiffers"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the log of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} differs from that of another member"
          description: Consumers may get changed messages from this broker.
          runbook: broker/docs/monitoring.md#raftmqlogdiffers
      - alert: RaftmqChecksumMismatch
        expr: increase(raftmq_raft_checksum_mismatches_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "bytes change on their way to {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }}"
          description: They were sent again, but a network or a machine is faulty.
          runbook: broker/docs/monitoring.md#raftmqchecksummismatch
      - alert: RaftmqFilesRemoved
        expr: raftmq_problem{reason="FilesRemoved"} == 1
        labels: {severity: warning}
        annotations:
          summary: "another program has deleted files of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }}"
          description: Messages are lost if it deletes the same files at all members.
          runbook: broker/docs/monitoring.md#raftmqfilesremoved
      - alert: RaftmqClockSkew
        expr: raftmq_problem{reason="ClockSkew"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} disagrees with the others, or has jumped"
          description: The broker deletes nothing by age meanwhile, so its disk fills up.
          runbook: broker/docs/monitoring.md#raftmqclockskew
      - alert: RaftmqLogLinesDropped
        expr: increase(raftmq_log_lines_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} has dropped lines of its log output"
          description: Nobody reads its standard error, or not fast enough. Messages are not affected.
          runbook: broker/docs/monitoring.md#raftmqloglinesdropped
      # The time of a group's loss is replicated, so a failover or a restart does not hide it. The counters of single
      # brokers add delayed messages, transactions and pops.
      - alert: RaftmqMessagesLost
        expr: >-
          time() - broker_group_topic:raftmq_group_last_loss:timestamp < 1 * 3600
          or (increase(raftmq_messages_skipped_total[1h]) > 0
          unless on (namespace, raftmq_cluster, broker)
          time() - last_over_time(broker_group_topic:raftmq_group_last_loss:timestamp[1h]) < 1 * 3900)
          or increase(raftmq_timers_lost_total[1h]) > 0
          or increase(raftmq_pops_lost_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ with $labels.namespace }}{{ . }}/{{ end }}
            {{- if $labels.group }}{{ $labels.broker }} has deleted messages of {{ $labels.topic }} that group {{ $labels.group }} had not read
            {{- else }}{{ $labels.instance }} has skipped messages that it no longer has{{ end }}
          description: They were deleted or damaged before they were delivered.
          runbook: broker/docs/monitoring.md#raftmqmessageslost
      # Relative to the lifetime, so that short-lived certificates that are renewed in time are not reported.
      - alert: RaftmqCertificateExpiring
        expr: >-
          raftmq_tls_certificate_expiry_timestamp_seconds - time()
          < clamp_max(raftmq_tls_certificate_lifetime_seconds / 5, 30 * 86400)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a certificate in {{ $labels.key }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} is about to expire, or has expired"
          description: Clients and members that verify it cannot connect after that.
          runbook: broker/docs/monitoring.md#raftmqcertificateexpiring
      - alert: RaftmqCertificateReloadFailing
        expr: raftmq_tls_reload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} cannot use the file in {{ $labels.key }}"
          description: The previous files stay in force until the broker stops.
          runbook: broker/docs/monitoring.md#raftmqcertificatereloadfailing
      - alert: RaftmqDiskFull
        expr: max without (reason) (raftmq_problem{reason="DiskFull"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} is full"
          description: If this broker leads, new messages are refused.
          runbook: broker/docs/monitoring.md#raftmqdiskfull
      # Only leaders have the metric, so the window bridges a failover. Both alerts judge the same minimum, so a backlog
      # fires one of them, and one that hovers at its limit stays refused.
      - alert: RaftmqUnreadAtRisk
        expr: min by (namespace, raftmq_cluster, broker, group, topic) (min_over_time(raftmq_backlog_remaining_seconds[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} is filling up with
            the backlog {{ with $labels.group }}of group {{ . }} {{ end }}in {{ $labels.topic }}
          description: The sends that add to it will be refused in about {{ humanizeDuration $value }}.
          runbook: broker/docs/monitoring.md#raftmqunreadatrisk
      - alert: RaftmqTopicRefused
        expr: min by (namespace, raftmq_cluster, broker, group, topic) (min_over_time(raftmq_backlog_remaining_seconds[2m])) == 0
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} refuses sends because of
            the backlog {{ with $labels.group }}of group {{ . }} {{ end }}in {{ $labels.topic }}
          description: Nothing is deleted. Those sends go on once the backlog shrinks or the disks are enlarged.
          runbook: broker/docs/monitoring.md#raftmqtopicrefused
      # Above 85 %, consumed messages are deleted before they expire.
      - alert: RaftmqDiskFilling
        # One alert for both folders of a broker, which usually share a disk.
        expr: >-
          min by (namespace, raftmq_cluster, broker, instance) (
          predict_linear(raftmq_disk_free_bytes[1h], 4 * 3600) < 0.15 * raftmq_disk_size_bytes
          and raftmq_disk_free_bytes < 0.4 * raftmq_disk_size_bytes)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} is nearly full, or will be in four hours"
          description: Consumed messages are then deleted before they expire. If that frees too little, sends are refused.
          runbook: broker/docs/monitoring.md#raftmqdiskfilling
      - alert: RaftmqRequestsRefused
        expr: broker_result:raftmq_requests_refused:rate5m > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} refuses requests with {{ $labels.result }}"
          description: '{{ printf "%.1f" $value }} requests a second.'
          runbook: broker/docs/monitoring.md#raftmqrequestsrefused
      - alert: RaftmqArchiveLagging
        expr: last_over_time(broker:raftmq_archive_lag_seconds:max[2m]) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the archive of {{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} is behind"
          description: A restore would lack the last {{ humanizeDuration $value }}.
          runbook: broker/docs/monitoring.md#raftmqarchivelagging
      - alert: RaftmqArchiveGap
        expr: max by (namespace, raftmq_cluster, broker) (max_over_time(raftmq_archive_gaps[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "the archive of {{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} has a gap"
          description: A part of the log was deleted before it was uploaded, and cannot be restored.
          runbook: broker/docs/monitoring.md#raftmqarchivegap
      - alert: RaftmqArchiveDamaged
        expr: raftmq_problem{reason="ArchiveDamaged"} == 1
        labels: {severity: warning}
        annotations:
          summary: "the archive of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} has lost objects"
          description: Some moments or backups cannot be restored.
          runbook: broker/docs/monitoring.md#raftmqarchivedamaged
      - alert: RaftmqStandbyLagging
        expr: time() - raftmq_standby_reached_timestamp_seconds > 300
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the standby {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} is behind"
          description: A promotion without its archive would lose more than five minutes.
          runbook: broker/docs/monitoring.md#raftmqstandbylagging
      - alert: RaftmqNameTaken
        expr: raftmq_problem{reason="NameTaken"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "another group has the broker name of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }}"
          description: Clients are not told of this broker.
          runbook: broker/docs/monitoring.md#raftmqnametaken
      - alert: RaftmqVotersMissing
        expr: raftmq_problem{reason="VotersMissing"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the group of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.instance }} has fewer voters than its configuration lists"
          description: It bears fewer failures than it should.
          runbook: broker/docs/monitoring.md#raftmqvotersmissing
      - alert: RaftmqBrokerNameDown
        expr: max by (namespace, raftmq_cluster, broker) (raftmq_other_broker_names{state="down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.broker }} misses another broker name"
          description: Its lag is not counted, and sends of ordered topics may fail.
          runbook: broker/docs/monitoring.md#raftmqbrokernamedown
      - alert: RaftmqUsersDiffer
        expr: max by (namespace, raftmq_cluster, broker) (raftmq_other_broker_names{state="other_users"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.broker }} has other users or rules than another broker name"
          description: A revoked user may still work, or a consumer may be locked out.
          runbook: broker/docs/monitoring.md#raftmqusersdiffer
      - alert: RaftmqSettingsDiffer
        expr: >-
          max by (namespace, raftmq_cluster, broker, key) (raftmq_setting_digest)
          != min by (namespace, raftmq_cluster, broker, key) (raftmq_setting_digest)
          unless (max by (namespace, raftmq_cluster, broker, key) (raftmq_setting_in_force_digest)
          == min by (namespace, raftmq_cluster, broker, key) (raftmq_setting_in_force_digest)
          and count by (namespace, raftmq_cluster, broker, key) (raftmq_setting_in_force_digest)
          == count by (namespace, raftmq_cluster, broker, key) (raftmq_setting_digest))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the brokers of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.broker }} differ in {{ $labels.key }}"
          description: What is kept, backed up or checked depends on which of them leads.
          runbook: broker/docs/monitoring.md#raftmqsettingsdiffer
      - alert: RaftmqRouteMissing
        expr: max by (namespace, raftmq_cluster) (raftmq_routes_missing * raftmq_raft_has_quorum) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a name server of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} lacks a broker name"
          description: Clients that ask it neither send to that broker name nor consume from it.
          runbook: broker/docs/monitoring.md#raftmqroutemissing
      - alert: RaftmqCopiesMissing
        expr: max by (namespace, raftmq_cluster, broker) (raftmq_copies_missing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the master of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.broker }} lacks a slave in sync"
          description: Sends are refused, end with SLAVE_NOT_AVAILABLE, or have fewer copies than they should.
          runbook: broker/docs/monitoring.md#raftmqcopiesmissing
      - alert: RaftmqQuotaRefusing
        expr: >-
          sum by (namespace, raftmq_cluster, quota) (
          rate(raftmq_quota_exceeded_total{result="refused"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.quota }} keeps refusing clients of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }}"
          description: An application wants more than its quota allows.
          runbook: broker/docs/monitoring.md#raftmqquotarefusing
      - alert: RaftmqCatalogWaits
        expr: max by (namespace, raftmq_cluster, broker, what) (raftmq_catalog_waits) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.broker }} waits with {{ $labels.what }} of the catalog"
          description: It may lack a change, or an ordered topic keeps its old queues.
          runbook: broker/docs/monitoring.md#raftmqcatalogwaits
      - alert: RaftmqArchiveDeletionsFailing
        expr: >-
          sum by (namespace, raftmq_cluster, broker) (
          increase(raftmq_archive_failures_total{operation="delete"}[1h])) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.broker }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} cannot delete from its archive"
          description: The bucket grows, and keeps messages for longer than it should.
          runbook: broker/docs/monitoring.md#raftmqarchivedeletionsfailing

  - name: raftmq-groups
    rules:
      # A group with a constant lag, however large, is not reported.
      - alert: RaftmqConsumerLagGrowing
        expr: >-
          group_topic:raftmq_group_lag_seconds:max > 600
          and deriv(group_topic:raftmq_group_lag_seconds:max[15m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.group }} falls behind in {{ $labels.topic }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }}"
          description: The next message to consume is {{ humanizeDuration $value }} old.
          runbook: broker/docs/monitoring.md#raftmqconsumerlaggrowing
      - alert: RaftmqDeadLetters
        # Groups without metrics of their own are summed up as (others) by each broker separately, and not every broker
        # includes the same ones. So a different sum after a leader change means nothing.
        expr: >-
          sum by (namespace, raftmq_cluster, group) (
          increase(broker_group:raftmq_group_dead_letters:max{group!="(others)"}[15m])
          or increase(raftmq_group_dead_letters_total{group="(others)"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.group }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} has new dead letters"
          description: They are kept in the topic %DLQ%{{ $labels.group }} until they are redriven, consumed or purged.
          runbook: broker/docs/monitoring.md#raftmqdeadletters

      # Only leaders have the metric, and a new one has it with its first scrape.
      - alert: RaftmqTransactionsHang
        expr: max by (namespace, raftmq_cluster, producer_group) (max_over_time(raftmq_transactions_hanging[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "producer group {{ $labels.producer_group }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} does not decide its transactions"
          description: Consumers do not get their messages, which stay on the disks until they are decided.
          runbook: broker/docs/monitoring.md#raftmqtransactionshang

      # A rolling release of a new filter ends within this time.
      - alert: RaftmqSubscriptionsDiffer
        expr: max by (namespace, raftmq_cluster, group) (raftmq_group_subscriptions_differ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "members of group {{ $labels.group }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }} have different subscriptions"
          description: Messages that only some members subscribe to wait until all do.
          runbook: broker/docs/monitoring.md#raftmqsubscriptionsdiffer

      # A new leader takes two minutes to find such a lane again.
      - alert: RaftmqLaneForgotten
        expr: max by (namespace, raftmq_cluster, group) (max_over_time(raftmq_lane_forgotten_messages[3m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "no canary reads lane {{ $labels.group }} of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.raftmq_cluster }}"
          description: Its marked messages reach nobody until a canary runs, or the lane is removed.
          runbook: broker/docs/monitoring.md#raftmqlaneforgotten
