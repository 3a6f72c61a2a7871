# The wrong results of releases that a later one has corrected, as far as a test of the promises meets them. A recording
# is never rewritten: where it has the wrong result, `lines` gives the right line for each wrong one. `occasion` says
# when those count: after a `start` on the recorded data, after a `restore` of the recorded archive, or in the list of
# `scripting.py` with that name.

- release: 0.2.0
  wrong: A restore left out the messages that the brokers had purged, although the archive had them.
  reason: A restore is for what the brokers no longer have, so it gives everything in the archive that had not expired.
  occasion: restore
  lines:
    pair queue pair_checkpointed_expired 0 = 1..1: pair queue pair_checkpointed_expired 0 = 0..1
    pair queue pair_large 0 = 1..6: pair queue pair_large 0 = 0..6
    pair queue pair_logged_expired 0 = 1..1: pair queue pair_logged_expired 0 = 0..1
    raft queue raft_checkpointed_expired 0 = 1..1: raft queue raft_checkpointed_expired 0 = 0..1
    raft queue raft_large 0 = 1..6: raft queue raft_large 0 = 0..6
    raft queue raft_logged_expired 0 = 1..1: raft queue raft_logged_expired 0 = 0..1

- release: 0.2.0
  wrong: An ordered pop did not return the retries that the group had from unordered pops.
  reason: >-
    A consumer group that changed to ordered consumption never got those messages. So
    `test_locks_and_popped_messages_are_still_held` expects the retry, and still expects the ordered batch to be held.

- release: 0.3.0
  wrong: On a cluster without authorization, `raftmq acl deny` and `raftmq acl revoke` stored the change and exited with 1.
  reason: >-
    Scripts prepare rules before access control is turned on, and 0.2.0 let them. The commands warn and exit with 0. The
    release was recorded with `--failing` for these two samples; the tests check their exit codes.

- release: 0.3.0
  wrong: >-
    With a catalog, a command with `--broker` deleted a user or messages, or ended the order of a topic or a consumer group, under
    the broker names that it left out, and exited with 0.
  reason: >-
    The option promises to leave those names alone, and such a loss cannot be undone. The command changes nothing and exits with 2,
    as in 0.4.0. `test_broker_is_refused_where_other_names_would_lose_something` has each case.
  occasion: exit_codes_of_two_names
  lines:
    ? "user delete deleted --broker a --yes: exits with 0"
    : "user delete deleted --broker a --yes: exits with 2"
    ? "user delete deleted --broker a --yes: prints a result"
    : null

- release: 0.3.0
  wrong: A cut-over from RocketMQ's folders went on without `--accept-loss` although not everything could be carried over.
  reason: Nobody had agreed to the loss. Since 0.4.0 it exits with 1 before it stops the old brokers.

- release: 0.3.0
  wrong: >-
    The line that `raftmq status` prints to a pipe called a broker `node 1`, while its file and the other commands call it `n0`.
  reason: >-
    0.4.0 prints `n0`, which moves the later columns by one, and `raftmq admin` prints what it has changed before that line. Both
    forms are released and one line cannot have both, so that of 0.4.0 stays. The JSON is the same in both releases.
  occasion: piped_columns
  lines:
    ? "admin status --address {address}: E2eCluster/a node N leader term N leader N applied N voters [N=N] learners [] level N/N version N config N incarnation N ready"
    : "admin status --address {address}: E2eCluster/a n1 leader term N leader n1 applied N voters [n1=N] learners [] level N/N version N config N incarnation N ready"
    ? "status --address {address}: E2eCluster/a node N leader term N leader N applied N voters [N=N] learners [] level N/N version N config N incarnation N ready"
    : "status --address {address}: E2eCluster/a n1 leader term N leader n1 applied N voters [n1=N] learners [] level N/N version N config N incarnation N ready"

- release: 0.3.0
  wrong: >-
    The lists of topics, consumer groups, lags and producers exited with 1 while one broker name hung, `raftmq top` did so without a
    registered broker, and `raftmq doctor` did so if a broker in `dLegerPeers` was no voter.
  reason: Since 0.4.0 they show what they know, say what is missing, and exit with 0.

- release: 0.4.0
  wrong: >-
    With a catalog, `--broker` made every change of users, rules, consumer groups, attributes of topics and quotas exit with 2.
  reason: >-
    Scripts for 0.3.0 use it. Unless another broker name would lose something, the command makes the change, warns that it applies to
    all broker names, and exits with 0.
  occasion: exit_codes_of_two_names
  lines:
    ? "acl deny u --producer --topic C --broker a: exits with 2"
    : "acl deny u --producer --topic C --broker a: exits with 0"
    ? "acl grant u --producer --topic A --broker a: exits with 2"
    : "acl grant u --producer --topic A --broker a: exits with 0"
    ? "acl revoke u --producer --topic A --broker a: exits with 2"
    : "acl revoke u --producer --topic A --broker a: exits with 0"
    ? "cluster quota quotaSendMessagesPerUser=6000 --broker a: exits with 2"
    : "cluster quota quotaSendMessagesPerUser=6000 --broker a: exits with 0"
    ? "group create new2 --broker a: exits with 2"
    : "group create new2 --broker a: exits with 0"
    ? "group create new2 --broker b: exits with 2"
    : "group create new2 --broker b: exits with 0"
    ? "topic update Changed --attribute retention.time=forever --broker a: exits with 2"
    : "topic update Changed --attribute retention.time=forever --broker a: exits with 0"
    ? "topic update Changed --type mixed --broker a: exits with 2"
    : "topic update Changed --type mixed --broker a: exits with 0"
    ? "user create new2 --broker a: exits with 2"
    : "user create new2 --broker a: exits with 0"
    ? "user disable u --broker a: exits with 2"
    : "user disable u --broker a: exits with 0"
    ? "user enable u --broker a: exits with 2"
    : "user enable u --broker a: exits with 0"
    ? "user rotate u --now --broker a: exits with 2"
    : "user rotate u --now --broker a: exits with 0"

- release: 0.4.0
  wrong: >-
    `raftmq message resend --group` sent nothing and printed an empty list for a dead letter that was sent before, and exited with 1
    for one that the broker declined to redrive.
  reason: 0.3.0 sent the message each time. The command does so again, with a warning; `raftmq group redrive` still sends each once.

- release: 0.4.0
  wrong: "`raftmq cluster list` exited with 1 and listed nothing if every broker refused to tell its status."
  reason: 0.3.0 listed their addresses, each with its `error`, and exited with 0. The command does so again.

- release: 0.3.0
  wrong: "`raftmq acl deny` and `acl revoke` exited with 1 while the brokers did not enforce rules."
  reason: Scripts prepare rules before access control is turned on. The commands warn and exit with 0, as in 0.2.0.
  occasion: exit_codes_of_one_name
  lines:
    ? "acl deny u --actions Update --resource Cluster:* --source 10.0.0.0/8 --replace-sources: exits with 1"
    : "acl deny u --actions Update --resource Cluster:* --source 10.0.0.0/8 --replace-sources: exits with 0"
    ? "acl deny u --consumer --topic D --group d --source 10.0.0.0/8: exits with 1"
    : "acl deny u --consumer --topic D --group d --source 10.0.0.0/8: exits with 0"
    ? "acl deny u --producer --topic C --broker a: exits with 1"
    : "acl deny u --producer --topic C --broker a: exits with 0"
    ? "acl revoke u --consumer --topic B --group g --source 10.0.0.0/8: exits with 1"
    : "acl revoke u --consumer --topic B --group g --source 10.0.0.0/8: exits with 0"
    ? "acl revoke u --producer --topic A --broker a: exits with 1"
    : "acl revoke u --producer --topic A --broker a: exits with 0"

- release: 0.3.0
  wrong: "`raftmq acl deny` and `acl revoke` exited with 1 while the brokers did not enforce rules."
  reason: Scripts prepare rules before access control is turned on. The commands warn and exit with 0, as in 0.2.0.
  occasion: exit_codes_of_two_names
  lines:
    ? "acl deny u --actions Update --resource Cluster:* --source 10.0.0.0/8 --replace-sources: exits with 1"
    : "acl deny u --actions Update --resource Cluster:* --source 10.0.0.0/8 --replace-sources: exits with 0"
    ? "acl deny u --consumer --topic D --group d --source 10.0.0.0/8: exits with 1"
    : "acl deny u --consumer --topic D --group d --source 10.0.0.0/8: exits with 0"
    ? "acl deny u --producer --topic C --broker a: exits with 1"
    : "acl deny u --producer --topic C --broker a: exits with 0"
    ? "acl revoke u --consumer --topic B --group g --source 10.0.0.0/8: exits with 1"
    : "acl revoke u --consumer --topic B --group g --source 10.0.0.0/8: exits with 0"
    ? "acl revoke u --producer --topic A --broker a: exits with 1"
    : "acl revoke u --producer --topic A --broker a: exits with 0"

- release: 0.4.0
  wrong: An ordered batch came again as a whole, with later messages, and each of them was charged an attempt.
  reason: >-
    One message that always failed took the others into the dead letters. So
    `test_subscribers_of_lite_topics_go_on_where_they_were` acknowledges the failed message before it gets the next.

- release: 0.3.0
  wrong: "`raftmq group create --broker` exited with 1 if the catalog had brought the group from another broker name a moment before."
  reason: The result depended on which was faster. The command succeeds if the group has the settings that it asks for.
  occasion: exit_codes_of_two_names
  lines:
    ? "group create new2 --broker b: exits with 1"
    : "group create new2 --broker b: exits with 0"

- release: 0.5.0
  wrong: "`raftmq group create --broker` exited with 1 if the catalog had brought the group from another broker name a moment before."
  reason: The result depended on which was faster. The command succeeds if the group has the settings that it asks for.
  occasion: exit_codes_of_two_names
  lines:
    ? "group create new2 --broker b: exits with 1"
    : "group create new2 --broker b: exits with 0"

- release: 0.5.0
  wrong: >-
    `raftmq health` exited with 1 while a whole broker name did not answer, if there was a lesser problem too. It exited with 3 through
    an external listener with one address for all brokers, and with 1 for a waiting lite message or for two spellings of one setting.
  reason: The first hid an outage, and the others were alarms in correct clusters. `tests/health` has each case.

- release: 0.5.0
  wrong: >-
    All pulls of a consumer group were filtered by its newest subscription, also after that member had left, and a pull with a later
    version than any known was refused. `raftmq health` reported a broadcasting group whose members had their own filters, and did not
    report the messages that a clustering group had skipped.
  reason: >-
    Members passed messages that they or others subscribed to, and consumers without a filter stalled. So
    `test_nothing_is_served_on_trust` expects the messages before the first rejected one, and the refusal there.

- release: 0.5.0
  wrong: >-
    `raftmq health` exited with 1 while a leader refused all sends, because it had no quorum without full followers. `raftmq admin`
    changed the voters although the group then had no room for its backlog.
  reason: The first said that clients were served. The second deleted unconsumed messages without consent; `--force` still allows it.

- release: 0.5.0
  wrong: >-
    The checks of a transaction counted although no producer got them, so it was given up while its producer was away.
    `raftmq health` was silent about such transactions.
  reason: >-
    The producer had committed its own work, and its message was dropped. So the tests in `test_crowd.py` that expect transactions to
    be given up have more transactions than may wait, and other tests connect a producer that does not answer.

- release: 0.5.0
  wrong: >-
    `raftmq consume --group` read and committed beside running gRPC consumers of the group. Through an access port,
    `raftmq cluster config --set` changed one broker before it failed, and `raftmq cluster clean` reported all and reached one.
  reason: The first took the application's messages, and the manual promised a refusal. The others left the brokers in different states.

- release: 0.5.0
  wrong: >-
    The status and the routes named a port of the shared listener that its Service did not have. A change of `sharedListener.port`
    could give one Raft group the port that routes still named for another.
  reason: Clients sent to another cluster, or mixed up the offsets of two broker names. Such a change now waits, and says why.
