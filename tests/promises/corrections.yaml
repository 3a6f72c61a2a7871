# The wrong results of releases that a later one has corrected, as far as a test of the promises meets them. A recording
# is never rewritten: where it has the wrong result, `lines` gives the right line for each wrong one. `occasion` says
# when those count: after a `start` on the recorded data, or after a `restore` of the recorded archive.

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
