# What a release made of its stored data by mistake, and a later one has corrected. A recording is never rewritten: where it
# has the wrong result, `lines` gives the right line for each wrong one. `occasion` says when those count: after a `start`
# on the recorded data, or after a `restore` of the recorded archive.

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

- release: 0.4.0
  wrong: An ordered batch came again as a whole, with later messages, and each of them was charged an attempt.
  reason: >-
    One message that always failed took the others into the dead letters. So
    `test_subscribers_of_lite_topics_go_on_where_they_were` acknowledges the failed message before it gets the next.
