#!/usr/bin/env python3
"""cancelled.py: calls of the admin service whose client disconnects while they run.

A follower is paused (SIGSTOP). The leader is asked to hand over to it, or to continue with it as the only other voter,
and the client disconnects before the answer. Sends must succeed after the follower resumes, and in the first case
also before. A membership change that has begun must be completed.
"""

import os
import signal
import socket
import time

import cluster as e2e
import grpc
import remoting

# When the client disconnects. Unit: seconds.
PATIENCE = 0.5
# The leader itself gives up on a silent successor after half a second.
HAND_OVER_PATIENCE = 0.2
# How long the follower is paused. Unit: seconds.
PAUSE = 3
# How long the group may take to accept messages again. Unit: seconds.
WRITABLE_MAX = 10


def run(checks):
    with e2e.running_cluster() as cluster:
        probers = [remoting.Prober(cluster.addresses(), f"cancelled{place}", place) for place in range(3)]
        for prober in probers:
            prober.start()
        e2e.await_that(
            "all senders to begin", e2e.LEADER_TIMEOUT, lambda: all(len(prober.times) > 9 for prober in probers)
        )
        one_call(checks, cluster, probers, "a hand-over", hand_over, True)
        before = voters(cluster)
        one_call(checks, cluster, probers, "a change of the voters", take_out, False)
        after = e2e.await_that("one set of voters", WRITABLE_MAX, lambda: settled(cluster))
        checks.check(len(after) == len(before) - 1, "the change of the voters was finished", after)
        take_in(cluster, before)
        for prober in probers:
            prober.stop()
        cluster.await_all_equal()
        for prober in probers:
            e2e.check_topic(checks, cluster, prober.topic, 4, prober.acks, True)


def one_call(checks, cluster, probers, name, call, writable):
    """Makes a call that needs the paused follower, and drops it. `writable`: sends succeed without that follower."""
    leader = cluster.await_leader()
    target = next(node for node in sorted(cluster.nodes()) if node != leader)
    pid = cluster.nodes()[target]["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        # The paused follower must lack some entries.
        await_sends(f"{name}: sends without the follower", probers)
        try:
            call(cluster, cluster.nodes()[leader]["httpAddress"], target)
            checks.check(False, f"{name}: it ran when its caller went away")
        except (socket.timeout, TimeoutError):
            checks.check(True, f"{name}: it ran when its caller went away")
        except grpc.Refused as refused:
            # A client that is not scheduled in time sees the leader give up on the follower.
            code = refused.status()
            checks.check(code == grpc.UNAVAILABLE, f"{name}: the leader gave up first", f"status {code}")
        if writable:
            await_sends(f"{name}: sends while the follower is paused", probers)
        time.sleep(PAUSE)
    finally:
        os.kill(pid, signal.SIGCONT)
    await_sends(f"{name}: sends after it goes on", probers)
    time.sleep(PAUSE)
    await_sends(f"{name}: sends in the end", probers)
    checks.check(True, f"{name}: sends go on")


def hand_over(_cluster, leader, target):
    """Asks the leader to hand over to the paused node."""
    grpc.answer(leader, "TransferLeader", grpc.varint_field(1, raft_id(target)), HAND_OVER_PATIENCE)


def take_out(cluster, leader, target):
    """Asks the leader to continue with only one other voter, the paused one, whose vote the change then needs.

    That node does not answer, so the change would be refused without `force`.
    """
    stay = [raft_id(cluster.await_leader()), raft_id(target)]
    message = b"".join(grpc.varint_field(1, voter) for voter in stay) + grpc.varint_field(3, 1)
    grpc.answer(leader, "ChangeMembership", message, PATIENCE)


def take_in(cluster, wanted):
    """Adds the removed node to the group again."""
    leader = cluster.nodes()[cluster.await_leader()]["httpAddress"]
    for node in cluster.nodes().values():
        status = e2e.http_status(node["httpAddress"])
        if status["nodeId"] not in voters(cluster):
            grpc.add_learner(leader, status["nodeId"], status["addresses"]["raft"], status["incarnation"])
    grpc.change_membership(leader, wanted)


def raft_id(name):
    """Returns the Raft id of a node, which is one more than the number in its name."""
    return int(name.lstrip("n")) + 1


def voters(cluster):
    """Returns the ids of the voters according to the leader."""
    status = e2e.http_status(cluster.nodes()[cluster.await_leader()]["httpAddress"])
    return [member["id"] for member in status["voters"]]


def settled(cluster):
    """Returns the voters, or None while a membership change is in progress."""
    status = e2e.http_status(cluster.nodes()[cluster.await_leader()]["httpAddress"])
    return None if status["joint"] else [member["id"] for member in status["voters"]]


def await_sends(what, probers):
    """Waits until each sender got an acknowledgement for a message sent from now on."""
    begin = time.monotonic()
    e2e.await_that(
        what, WRITABLE_MAX, lambda: all(prober.times[-2] > begin for prober in probers if len(prober.times) > 1)
    )


if __name__ == "__main__":
    e2e.main(run)
