#!/usr/bin/env python3
"""transfer.py [ROUNDS]: the leader hands over, on request of the admin service and on SIGTERM.

On request, no send may fail, not even without retries. On SIGTERM the leader hands over before it stops; no send may
fail at all replicas. Prints the gaps. A reply must reach the client that waits for it, even if that client is still
connected to the old leader. A broker that has just started must know the consumers connected to the others.
"""

import json
import os
import signal
import sys
import threading
import time

import cluster as e2e
import grpc
import remoting

# Pause between two transfers. Unit: seconds.
CALM = 0.5
GET_CONSUMER_LIST_BY_GROUP = 38
SEND_REPLY_MESSAGE = 324
PUSH_REPLY_MESSAGE_TO_CLIENT = 326


def run(checks):
    rounds = int(sys.argv[1]) if len(sys.argv) > 1 else 3
    with e2e.running_cluster() as cluster:
        loaded_rounds(checks, cluster, rounds, by_request, "asked")
        loaded_rounds(checks, cluster, rounds, by_sigterm, "stopped")
        reply_after_transfer(checks, cluster)
        consumers_after_restart(checks, cluster)
        cluster.await_all_equal()


def loaded_rounds(checks, cluster, rounds, hand_over, name):
    """Runs all rounds of one kind under load, and checks what the load recorded."""
    strict = hand_over is by_request
    probers = [remoting.Prober(cluster.addresses(), f"{name}{place}", place) for place in range(3)]
    load = e2e.Load(cluster, f"{name}_load", in_flight=1)
    gaps = []
    with e2e.loads(load):
        for prober in probers:
            prober.start()
        # A gap is measured from an acknowledgement before it.
        e2e.await_that(
            "all senders to begin", e2e.LEADER_TIMEOUT, lambda: all(len(prober.times) > 9 for prober in probers)
        )
        for number in range(rounds):
            time.sleep(CALM)
            begin = time.monotonic()
            old, new = hand_over(checks, cluster)
            e2e.await_that("all senders to go on", e2e.LEADER_TIMEOUT, lambda: all_go_on(probers, begin))
            time.sleep(CALM)
            own = [prober.gap(begin, time.monotonic()) for prober in probers]
            gaps += own
            shown = " ".join(f"{1000 * gap:.0f}" for gap in own)
            print(f"{name}, round {number + 1}: {old} to {new}, gaps {shown} ms")
            now = cluster.await_leader()
            checks.check(now != old, f"{name}, round {number + 1}: another node leads, and stays", now)
            if not strict:
                cluster.restart(old)
                cluster.await_caught_up(old)
        for prober in probers:
            prober.stop()
        report = load.finish()
    print(e2e.gap_line(f"{name}: write gap", gaps))
    failed = [reasons for prober in probers for reasons in prober.failed]
    checks.check(not failed, f"{name}: no send failed at all replicas", f"{len(failed)}: {failed[:2]}")
    vain = [reason for prober in probers for reason in prober.vain]
    if strict:
        checks.check(not vain, f"{name}: no attempt failed", f"{len(vain)}: {vain[:3]}")
        checks.check(
            report["failed"] == 0,
            f"{name}: no send of the load failed ({report['messages']} sent)",
            report["failures"],
        )
    else:
        print(f"{name}: attempts in vain {e2e.summary(vain)}, failures of the load {report['failures']}")
    cluster.await_all_equal()
    e2e.check_topic(checks, cluster, load.topic, load.queues, load.acks(), True)
    for prober in probers:
        e2e.check_topic(checks, cluster, prober.topic, 4, prober.acks, True)


def by_request(checks, cluster):
    """Asks the leader to hand over; returns the names of the old and the new leader."""
    old = cluster.await_leader()
    grpc.transfer_leader(cluster.nodes()[old]["httpAddress"])
    new = e2e.await_that("the new leader", e2e.LEADER_TIMEOUT, lambda: other_leader(cluster, old))
    return old, new


def by_sigterm(checks, cluster):
    """Sends SIGTERM to the leader; returns the names of the old and the new leader."""
    old = cluster.await_leader()
    os.kill(cluster.nodes()[old]["pid"], signal.SIGTERM)
    cluster.await_gone([old])
    return old, cluster.await_leader(besides=(old,))


def reply_after_transfer(checks, cluster):
    """Hands over while a client waits for a reply at the old leader."""
    leader = cluster.await_leader()
    requester = remoting.Connection(cluster.nodes()[leader]["address"], 10)
    body = {"clientID": "requester", "consumerDataSet": [], "producerDataSet": [{"groupName": "requesters"}]}
    requester.call(remoting.HEART_BEAT, {}, json.dumps(body).encode())
    _, leader = by_request(checks, cluster)
    address = cluster.nodes()[leader]["address"]
    remoting.create_topic(address, "replies", 1)
    pushed = []

    def take():
        header, body = requester.read()
        pushed.append((header["code"], body))
        requester.socket.sendall(remoting.encode(remoting.SUCCESS, {}, opaque=header["opaque"], flag=1))

    taking = threading.Thread(target=take, daemon=True)
    taking.start()
    replier = remoting.Connection(address, 10)
    fields = remoting.send_fields("replies", "CORRELATION_ID\x01c\x02REPLY_TO_CLIENT\x01requester\x02")
    header, _ = replier.call(SEND_REPLY_MESSAGE, fields, b"reply")
    taking.join(10)
    checks.check(
        header["code"] == remoting.SUCCESS and pushed == [(PUSH_REPLY_MESSAGE_TO_CLIENT, b"reply")],
        "a reply reaches a client that is connected to the leader before",
        (header, pushed),
    )
    for connection in (requester, replier):
        connection.close()


def consumers_after_restart(checks, cluster):
    """Asks a restarted broker for the members of a group before it gets their heartbeats: consumers divide the queues
    by this answer."""
    leader = cluster.await_leader()
    restarted = next(name for name in cluster.nodes() if name != leader)
    consumer = remoting.Connection(cluster.nodes()[leader]["address"], 10)
    group = {
        "groupName": "members",
        "consumeType": "CONSUME_PASSIVELY",
        "messageModel": "CLUSTERING",
        "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET",
        "subscriptionDataSet": [],
    }
    body = {"clientID": "member", "consumerDataSet": [group], "producerDataSet": []}
    consumer.call(remoting.HEART_BEAT, {}, json.dumps(body).encode())
    cluster.kill(restarted)
    cluster.restart(restarted)
    cluster.await_caught_up(restarted)
    other = remoting.Connection(cluster.nodes()[restarted]["address"], 10)
    header, body = other.call(GET_CONSUMER_LIST_BY_GROUP, {"consumerGroup": "members"})
    checks.check(
        header["code"] == remoting.SUCCESS and json.loads(body) == {"consumerIdList": ["member"]},
        "a broker that has just started knows the consumers of the others",
        (header, body),
    )
    for connection in (consumer, other):
        connection.close()


def other_leader(cluster, old):
    """Returns the leader if it is another node than `old`."""
    leader = cluster.leader()
    return leader if leader != old else None


def all_go_on(probers, begin):
    """Returns whether each sender got an acknowledgement for a message sent after `begin`."""
    return all(len(prober.times) > 1 and prober.times[-2] > begin for prober in probers)


if __name__ == "__main__":
    e2e.main(run)
