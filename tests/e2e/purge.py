#!/usr/bin/env python3
"""purge.py [KILLS]: a follower returns after the others have deleted the log entries it needs.

While it is down, the others delete expired segments on request (request 329). It must catch up by a snapshot and the
entries after it, reach the same state, and serve as leader. Then it is killed with -9 KILLS times while such a snapshot
is being installed. Then it returns with a damaged log file that the others have deleted, while only one of them is up.
At the end no metric that traffic affects may be zero.
"""

import json
import pathlib
import random
import signal
import sys
import time

import configured as own
import cluster as e2e
import grpc
import log_files
import remoting

SEGMENT_BYTES = 1 << 20
SETTINGS = {
    "mappedFileSizeCommitLog": SEGMENT_BYTES,
    # A segment expires as soon as it is full, but is deleted only on request.
    "fileReservedTime": 0,
    "unreadRetention": 0,
    # An hour in which the test does not run.
    "deleteWhen": f"{(time.localtime().tm_hour + 12) % 24:02d}",
    "flushIntervalCommitLog": 500,
}
GROUP = "e2e_purge"
QUEUES = 4
# Enough topics for a snapshot of some hundred KB, so that installing it takes a while.
TOPICS = 200
TOPIC_QUEUES = 16
# Fills several segments.
LOAD = {"rate": 1000, "size": 8 << 10, "connections": 4, "in_flight": 8, "queues": QUEUES}
MESSAGES = 800

# Metrics that may be zero after the traffic of this script: idle values, and events that did not occur.
MAY_BE_ZERO = {
    # Covered by monitoring.py: retries, dead letters and a lagging group.
    "raftmq_delayed_messages",
    "raftmq_group_dead_letters_total",
    "raftmq_group_lag_messages",
    "raftmq_group_lag_seconds",
    "raftmq_group_members",
    "raftmq_group_retries_total",
    # Covered by test_catalog.py.
    "raftmq_catalog_waits",
    # Covered by test_health.py.
    "raftmq_copies_missing",
    "raftmq_routes_missing",
    # These brokers have no archive; test_archive_restore.py covers its metrics.
    "raftmq_archive_failures_total",
    "raftmq_archive_gaps",
    "raftmq_archive_lag_bytes",
    "raftmq_archive_lag_seconds",
    "raftmq_archive_restorable_from_timestamp_seconds",
    "raftmq_archive_restorable_until_timestamp_seconds",
    "raftmq_archive_uploaded_bytes_total",
    # No topic has a window; test_dedup.py covers these.
    "raftmq_dedup_keys",
    "raftmq_dedup_repeats_total",
    "raftmq_other_broker_names",
    # The simulation changes bytes on links.
    "raftmq_raft_checksum_mismatches_total",
    "raftmq_connections_refused_total",
    "raftmq_disk_full",
    "raftmq_flush_oldest_seconds",
    "raftmq_held_bytes",
    "raftmq_held_requests",
    "raftmq_messages_skipped_total",
    # Only followers are killed here, so hardly any request waits for a leader.
    "raftmq_holds_total",
    "raftmq_limit_reached_total",
    # Answers, and short-lived requests.
    "raftmq_memory_held_bytes",
    "raftmq_log_damaged_places",
    "raftmq_log_damages_total",
    "raftmq_log_lines_dropped_total",
    "raftmq_log_repaired_bytes_total",
    "raftmq_log_repaired_ranges_total",
    "raftmq_parked_pulls",
    "raftmq_problem",
    "raftmq_proposer_waiting_bytes",
    "raftmq_raft_learners",
    "raftmq_raft_refused_peers_total",
    "raftmq_raft_peer_lag_entries",
    "raftmq_raft_votes_withheld",
    # Counted by a process that was killed since; checked when it happens.
    "raftmq_raft_snapshots_installed_total",
    "raftmq_sends_refused_disk_full_total",
    # No gRPC client: covered by test_grpc_sessions.py.
    "raftmq_grpc_renewals_total",
    # Security is off: covered by the tests of users, quotas and TLS.
    "raftmq_auth_files_invalid",
    "raftmq_auth_refusals_total",
    "raftmq_connections_evicted_total",
    "raftmq_raft_tls_refusals_total",
    "raftmq_tls_plain_connections",
    "raftmq_tls_refusals_total",
    # Popped messages, timer messages and transactions: covered by pops.py, timers.py and transactions.py.
    "raftmq_pops_acked_total",
    "raftmq_pops_dead_total",
    "raftmq_pops_in_flight",
    "raftmq_pops_lost_total",
    "raftmq_pops_retried_total",
    "raftmq_pops_total",
    "raftmq_timer_index_bytes",
    "raftmq_timer_late_seconds_count",
    "raftmq_timer_late_seconds_sum",
    "raftmq_timers_delivered_total",
    "raftmq_timers_lost_total",
    "raftmq_timers_recalled_total",
    "raftmq_timers_waiting",
    "raftmq_transaction_checks_total",
    "raftmq_transactions_ended_total",
    "raftmq_transactions_pending",
}
# Metrics with labels, which are absent until something is counted.
MUST_BE_THERE = {
    "raftmq_connections",
    "raftmq_connections_accepted_total",
    "raftmq_forwards_total",
    "raftmq_registrations_total",
    "raftmq_requests_total",
}


def run(checks):
    kills = int(sys.argv[1]) if len(sys.argv) > 1 else 5
    with own.running_brokers(SETTINGS) as group:
        leader = group.await_leader()
        make_state(group, leader)
        first = send(group, "before")
        follower = next(name for name in group.all_nodes if name != leader)
        second = come_back(checks, group, follower, "snapshot", undisturbed)
        lead(checks, group, follower, second)
        for number in range(kills):
            moment = MOMENTS[number % len(MOMENTS)]
            come_back(checks, group, follower, f"kill {number + 1}, {moment.__doc__}", killed_at(moment))
        moved = (group.folder / f"{follower}.log").read_text(errors="replace").count(MOVED)
        print(f"{moved} of {kills} kills fell between the stored snapshot and the moved log")
        damaged(checks, group, follower)
        last = send(group, "after")
        check_readable(checks, group, last)
        check_metrics(checks, group)
        print(f"{len(first.acks())} messages were sent and deleted on the way")


def make_state(group, leader):
    """Creates topics, a group and offsets that a snapshot must contain."""
    address = group.nodes()[leader]["address"]
    connection = remoting.Connection(address, 30)
    for number in range(TOPICS):
        remoting.create_topic(address, f"topic_{number}_{'x' * 60}", TOPIC_QUEUES)
    connection.close()
    remoting.create_group(address, GROUP)
    for number in range(TOPICS):
        remoting.commit_offset(address, GROUP, f"topic_{number}_{'x' * 60}", number % TOPIC_QUEUES, 0)


def send(group, topic):
    """Sends enough messages to fill several segments."""
    load = e2e.Load(group, topic, **LOAD)
    with e2e.loads(load):
        e2e.await_that("messages to be sent", 120, lambda: load.acknowledged() > MESSAGES)
        load.finish()
    return load


def running(group, besides):
    """Returns the names of the running nodes."""
    return [name for name, node in group.nodes().items() if node["pid"] and name not in besides]


def purge(group, besides):
    """Asks the nodes to delete expired segments, and waits until they have."""
    for name in running(group, besides):
        before = group.status(name)["purgedIndex"] or 0
        remoting.ask(group.nodes()[name]["address"], remoting.DELETE_EXPIRED_COMMITLOG)
        e2e.await_that(
            f"{name} to delete expired segments",
            30,
            lambda: ((group.status(name) or {}).get("purgedIndex") or 0) > before,
        )


def undisturbed(group, follower):
    """Starts the follower without disturbing it."""
    group.restart(follower)


def come_back(checks, group, follower, name, bring_back):
    """Stops the follower, lets the others delete the entries it needs, and brings it back."""
    group.end([follower], signal.SIGTERM)
    leader = group.await_leader(besides=(follower,))
    # Everything sent from now on is missing at the follower, whatever its last index.
    begin = group.status(leader)["lastIndex"]
    topic = f"{name.split(',')[0].replace(' ', '_')}_sent"
    load = send(group, topic)
    commit(group, leader, topic)
    purge(group, (follower,))
    purged = group.status(leader)["purgedIndex"]
    checks.check(purged > begin, f"{name}: the others deleted up to {purged}", f"{follower} has {begin}")
    # Entries that follow the snapshot.
    tail = remoting.Client([node["address"] for node in group.nodes().values() if node["pid"]])
    e2e.await_that("a message", 30, lambda: tail.try_send("tail", 0, f"{time.time_ns():032X}")["code"] == 0)
    bring_back(group, follower)
    group.await_caught_up(follower)
    checks.check(not group.deaths, f"{name}: no broker has ended by itself", group.deaths)
    installed = group.metric(follower, "raftmq_raft_snapshots_installed_total")
    log = pathlib.Path(group.folder / f"{follower}.log").read_text(errors="replace")
    # After a kill, the previous process may have installed the snapshot.
    if bring_back is undisturbed:
        checks.check(installed > 0, f"{name}: {follower} came up by a snapshot", log[-2000:])
    compare(checks, group, follower, name, topic)
    return load


def damaged(checks, group, follower):
    """Brings the follower back with a damaged file that the others have deleted, while one of them is down."""
    send(group, "damaged_before")
    group.await_all_equal()
    group.end([follower], signal.SIGTERM)
    leader = group.await_leader(besides=(follower,))
    load = send(group, "damaged_sent")
    purge(group, (follower,))
    third = next(name for name in group.all_nodes if name not in (leader, follower))
    # The third member's log then begins later than the leader's.
    send(group, "damaged_more")
    purge(group, (follower, leader))
    log = log_files.Log(group.all_nodes[follower]["dataDir"])
    # Neither the first file of the log nor the one written last.
    base = log.segments()[1]
    log.flip(base, base + 9)
    group.end([third], signal.SIGTERM)
    group.restart(follower)
    e2e.await_that(f"{follower} to start", 60, lambda: group.status(follower))
    group.await_caught_up(follower)
    text = (group.folder / f"{follower}.log").read_text(errors="replace")
    checks.check(
        PURGED in text and not group.deaths and len(log.segments()) > 0,
        f"damage at {base} that others have deleted: {follower} starts behind it",
        text[-2000:],
    )
    withheld = group.metric(follower, "raftmq_raft_votes_withheld")
    checks.check(withheld == 0, f"{follower} may vote, it has lost nothing", withheld)
    later = send(group, "damaged_led")
    group.restart(third)
    group.await_caught_up(third)
    for acknowledged in (load, later):
        check_readable(checks, group, acknowledged)


def commit(group, leader, topic):
    """Commits offsets for every queue of a topic."""
    address = group.nodes()[leader]["address"]
    for queue_id in range(QUEUES):
        _, end = remoting.queue_bounds(address, topic, queue_id)
        remoting.commit_offset(address, GROUP, topic, queue_id, end - 1)


def state_of(group, name, topic):
    """Returns the state of a node according to itself: topics, offsets, and the offset ranges of queues."""
    address = group.nodes()[name]["address"]
    topics = json.loads(remoting.ask(address, remoting.GET_ALL_TOPICS, timeout=20)[1])
    offsets = json.loads(remoting.ask(address, remoting.GET_ALL_CONSUMER_OFFSETS, timeout=20)[1])
    queues = {"topic": topic}
    ends = [
        int(remoting.ask(address, remoting.GET_MIN_OFFSET, {**queues, "queueId": queue_id})[0]["extFields"]["offset"])
        for queue_id in range(QUEUES)
    ]
    return {"topics": topics["topicConfigTable"], "offsets": offsets["offsetTable"], "minimums": ends}


def compare(checks, group, follower, when, topic):
    """Checks that the follower has the same state as the leader."""
    leader = group.await_leader()
    expected, found = state_of(group, leader, topic), state_of(group, follower, topic)
    for part in ("topics", "offsets"):
        checks.check(
            expected[part] == found[part],
            f"{when}: {follower} has the {len(expected[part])} {part} of {leader}",
            "they differ",
        )
    # The follower's log may begin later than the leader's, but not earlier.
    checks.check(
        all(own_min >= leader_min for own_min, leader_min in zip(found["minimums"], expected["minimums"])),
        f"{when}: queues of {follower} begin at {found['minimums']}",
        f"those of {leader} at {expected['minimums']}",
    )


def lead(checks, group, follower, load):
    """Makes the follower the leader, which must then answer everything by itself."""
    old = group.await_leader()
    address = group.nodes()[old]["address"]
    before = [remoting.queue_bounds(address, load.topic, queue_id) for queue_id in range(QUEUES)]
    node_id = group.status(follower)["nodeId"]
    grpc.transfer_leader(group.nodes()[old]["httpAddress"], node_id)
    e2e.await_that(f"{follower} to lead", e2e.LEADER_TIMEOUT, lambda: group.leader() == follower)
    address = group.nodes()[follower]["address"]
    after = [remoting.queue_bounds(address, load.topic, queue_id) for queue_id in range(QUEUES)]
    checks.check(
        [end for _, end in before] == [end for _, end in after],
        f"{follower} leads: queues end where they ended ({[end for _, end in after]})",
        f"{before} before",
    )
    committed = [remoting.committed_offset(address, GROUP, load.topic, queue_id) for queue_id in range(QUEUES)]
    checks.check(
        committed == [end - 1 for _, end in before],
        f"{follower} leads: committed offsets are {committed}",
        before,
    )
    check_readable(checks, group, load)
    check_readable(checks, group, send(group, "led"))


def check_readable(checks, group, load):
    """Checks that each replica serves the acknowledged messages from the start of its queues on, equal and dense.

    A follower that has purged more than the leader forwards the pulls of the difference.
    """
    group.await_all_equal()
    leader = group.nodes()[group.await_leader()]
    acks = {(queue_id, offset): key for key, queue_id, offset in load.acks()}
    for name, node in group.nodes().items():
        received = e2e.consume_all(group, load.topic, load.queues, node["address"])
        content = {(queue_id, offset): key for key, queue_id, offset in received}
        problems = [place for place in content if acks.get(place) not in (None, content[place])]
        for queue_id in range(load.queues):
            offsets = sorted(offset for found, offset in content if found == queue_id)
            end = max(offset for found, offset in acks if found == queue_id) + 1
            first = offsets[0] if offsets else end
            begin = min(remoting.queue_bounds(each["address"], load.topic, queue_id)[0] for each in (node, leader))
            if first != begin or [offset for offset in offsets if offset < end] != list(range(first, end)):
                problems.append((queue_id, begin, first, end, len(offsets)))
        checks.check(
            not problems and content,
            f"{load.topic} at {name}: {len(content)} of {len(acks)} messages are there, dense up to the end",
            problems[:5] or "none",
        )


def killed_at(moment):
    """Returns a function that kills the follower at a moment of the installation, then restarts it."""

    def bring_back(group, follower):
        checkpoints = pathlib.Path(group.all_nodes[follower]["dataDir"]) / "store" / "checkpoint"
        before = {path.name for path in checkpoints.iterdir()}
        group.restart(follower)
        end = time.monotonic() + 10
        while time.monotonic() < end and not moment({path.name for path in checkpoints.iterdir()} - before):
            # A short pause, because the moments to hit are short.
            time.sleep(0.0002)
        group.kill(follower)
        group.restart(follower)

    return bring_back


def being_written(names):
    """while the snapshot is stored"""
    return any(name.endswith(".tmp") for name in names)


def stored(names):
    """when the snapshot is stored"""
    return any(name.startswith("checkpoint-") and not name.endswith(".tmp") for name in names)


def by_chance(_names):
    """at some moment"""
    return random.random() < 0.001


# Right after the snapshot is stored the log is moved to it: the most critical moment, so it is tried twice.
MOMENTS = (stored, being_written, stored, by_chance)
PURGED = "starting the log at a later checkpoint"
MOVED = "moving the log to the installed snapshot"


def zero_metrics(group):
    """Returns the metrics that traffic affects and that are zero or missing at all nodes."""
    totals = {}
    for name in group.all_nodes:
        for series, value in group.metrics(name):
            family = series.split("{")[0]
            totals[family] = max(totals.get(family, 0), value)
    zero = sorted(family for family, value in totals.items() if value == 0 and family not in MAY_BE_ZERO)
    zero = [family for family in zero if not family.endswith("_bucket")]
    return zero + sorted(MUST_BE_THERE - totals.keys())


def check_metrics(checks, group):
    """Checks that every metric that traffic affects is non-zero at one node at least."""
    # Background work, such as the scrub, may not have run since the last restart.
    end = time.monotonic() + 2 * e2e.CATCH_UP_TIMEOUT
    zero = set(zero_metrics(group))
    while zero and time.monotonic() < end:
        time.sleep(0.5)
        zero &= set(zero_metrics(group))
    checks.check(not zero, "no metric is zero that should not be", sorted(zero))
    begin = [group.metric(name, "raftmq_log_first_physical_offset") for name in group.all_nodes]
    checks.check(all(begin), f"the logs begin at {begin}", "a log was never purged")


if __name__ == "__main__":
    e2e.main(run)
