#!/usr/bin/env python3
"""mishaps.py [CASE...]: uneven purging, small volumes, differing names and slow starts lose nothing."""

import contextlib
import http.client
import json
import os
import signal
import sys
import time

import grpc

import cluster as e2e
import configured
import disks
import remoting

SEND, UPDATE_CONFIG, CLUSTER_INFO, POP = 10, 25, 106, 200050
DELETE_EXPIRED = 329
SMALL = {"commitLogPreallocateBytes": 4 << 20}


def address(group, name=None):
    return group.all_nodes[name or group.await_leader()]["address"]


def send(at, topic, body=b"x"):
    return remoting.ask(at, SEND, remoting.send_fields(topic, ""), body)[0]


def end_of(group, topic):
    with contextlib.suppress(remoting.Failed):
        return remoting.queue_bounds(address(group), topic, 0)[1]


def lead(group, name):
    """Hands over to a node, which may pass the lead on at once."""
    old = group.await_leader()
    if old != name:
        at, to = group.all_nodes[old]["httpAddress"], group.status(name)["nodeId"]
        grpc.transfer_leader(at, to)


@contextlib.contextmanager
def short_leader(checks):
    """Yields a group whose leader has purged the beginning of topic T."""
    settings = {"mappedFileSizeCommitLog": 1 << 20, "maxMessageSize": 200_000}
    with configured.running_brokers(settings, volumes(64)) as group:
        leader = group.await_leader()
        at, short = address(group, leader), next(name for name in group.all_nodes if name != leader)
        remoting.create_topic(at, "T", 1)
        for _ in range(30):
            send(at, "T", b"x" * 100_000)
        purge_and_lead(group, short)
        yield group
        handed_over = "purged here" in group.log_of(short).read_text()
        checks.check(handed_over, "the leader with the short log has handed over")


def purge_and_lead(group, short):
    """Has one node delete messages that the others keep, and makes it the leader."""
    at = address(group, short)

    def has_purged():
        return remoting.queue_bounds(at, "T", 0)[0] > 0

    remoting.ask(at, UPDATE_CONFIG, {}, b"fileReservedTime=0\n")
    e2e.await_that("a purge", 30, lambda: remoting.ask(at, DELETE_EXPIRED, {}) and has_purged())
    remoting.ask(at, UPDATE_CONFIG, {}, b"fileReservedTime=72\n")
    lead(group, short)


def short_log_pull(checks):
    with short_leader(checks) as group:

        def answer():
            with contextlib.closing(remoting.Connection(address(group))) as connection:
                code, _ = remoting.pull(connection, "T", 0, 0)
            return [code] if code in (0, 21) else None

        checks.check(e2e.await_that("a pull", 30, answer) == [0], "a pull gets messages that only followers had")


def short_log_pop(checks):
    with short_leader(checks) as group:
        remoting.create_group(address(group), "g")
        fields = {"consumerGroup": "g", "topic": "T", "queueId": 0, "maxMsgNums": 1, "invisibleTime": 60_000}

        def popped():
            with contextlib.suppress(remoting.Failed):
                now = {"pollTime": 0, "initMode": 0, "bornTime": int(time.time() * 1000)}
                return remoting.ask(address(group), POP, fields | now)[1]

        offset = int.from_bytes(e2e.await_that("a pop", 30, popped)[20:28], "big")
        checks.check(offset == 0, "a pop begins with a message that only followers had", offset)


def restarting_voter(checks):
    settings = {"mappedFileSizeCommitLog": 1 << 20, "maxMessageSize": 200_000}
    with configured.running_brokers(settings, volumes(64)) as group:
        whole, *others = group.all_nodes
        remoting.create_topic(address(group), "T", 1)
        remoting.create_group(address(group), "e2e_pull")
        for _ in range(30):
            send(address(group), "T", b"x" * 100_000)
        for short in others:
            purge_and_lead(group, short)
        group.kill(whole)

        def pulled():
            with contextlib.closing(remoting.Connection(address(group))) as connection:
                return remoting.pull(connection, "T", 0, 0)[0]

        leader = group.await_leader()
        e2e.await_that("the silence", 30, lambda: not all(peer["answers"] for peer in group.status(leader)["peers"]))
        checks.check(21 not in {pulled() for _ in range(5)}, "no consumer skips what a voter that is down may have")
        group.restart(whole)
        e2e.await_that("a pull", 30, lambda: pulled() == 0)
        checks.check(group.await_leader() == whole, "that voter delivers them when it is back")


def volumes(mebibytes):
    return lambda group: disks.small_disks([group.data / name for name in group.all_nodes], mebibytes, "tmpfs")


def accepts(at):
    with contextlib.suppress(remoting.Failed):
        return send(at, "T", bytes(1 << 20))


def small_volume(checks):
    settings = {"diskMaxUsedSpaceRatio": 60, "diskSpaceCleanForciblyRatio": 60, **SMALL}
    with configured.running_brokers(settings, volumes(256), count=1) as group:
        at = address(group)
        remoting.create_topic(at, "T", 1)
        remoting.create_group(at, "e2e_pull")
        remoting.commit_offset(at, "e2e_pull", "T", 0, 0)
        for sent in range(300):
            e2e.await_that("room for a message", 30, lambda: accepts(at))
            remoting.commit_offset(at, "e2e_pull", "T", 0, max(0, sent - 20))
        first = remoting.queue_bounds(at, "T", 0)[0]
        skipped = group.metric("n1", "raftmq_messages_skipped_total")
        checks.check(0 < first <= 279 and skipped == 0, "only consumed messages make room", (first, skipped))
        checks.check(end_of(group, "T") == 300, "a volume smaller than a segment takes more than its size")


def stuck_volume(checks):
    settings = {"diskMaxUsedSpaceRatio": 60, "diskSpaceCleanForciblyRatio": 60, "diskSpaceWarningLevelRatio": 60}
    with configured.running_brokers(settings | SMALL, volumes(8192), count=1) as group:
        at = address(group)
        remoting.create_topic(at, "T", 1)
        for _ in range(170):
            send(at, "T", bytes(1 << 20))
        group.stop()
        disks.mount("-o", "remount,size=256m", str(group.data / "n1"))
        group.start()
        remoting.create_topic(address(group), "Other", 1)
        e2e.await_that("a refusal", 30, lambda: "DiskFull" in str(group.status("n1").get("problems")))
        is_whole = remoting.queue_bounds(at, "T", 0)[0] == 0
        checks.check(is_whole and not accepts(at), "sends wait while the backlog cannot be copied")
        remoting.create_group(at, "e2e_pull")
        remoting.commit_offset(at, "e2e_pull", "T", 0, 170)
        e2e.await_that("room for a message", 30, lambda: accepts(at))
        checks.check(end_of(group, "T") == 171, "a volume that one open segment had filled takes messages again")


def three_names(checks):
    @contextlib.contextmanager
    def rename(group):
        usual, server = group.properties, group.name_server()
        group.properties = lambda name: (
            usual(name).replace("brokerName=E2eBroker", f"brokerName={name}") + f"namesrvAddr={server}\n"
        )
        yield

    def names():
        body = remoting.ask(group.name_server(), CLUSTER_INFO)[1].decode()
        return [name for name in group.all_nodes if json.dumps(name) in body]

    with configured.running_brokers(SMALL, rename) as group:
        for name in ("n2", "n3"):
            lead(group, name)
            time.sleep(2)
            found = e2e.await_that("one name", 40, lambda: len(found := names()) == 1 and found)
            checks.check(found == [group.await_leader()], "only the leader's brokerName is registered", found)


def slow_start(checks):
    def get(path):
        at = remoting.split(group.all_nodes["n1"]["httpAddress"])
        with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection(*at, timeout=3)) as client:
            client.request("GET", path)
            answer = client.getresponse()
            return answer.status, answer.read().decode()

    with configured.running_brokers(SMALL, count=1) as group:
        group.stop()
        library, flag = str(group.folder / "slow.so"), group.folder / "slow"
        source = os.path.join(os.path.dirname(__file__), "slow_disk.c")
        configured.run_tool("cc", "-shared", "-fPIC", "-o", library, source, "-ldl")
        flag.write_text("600000")
        group.launch = lambda _: {"env": os.environ | {"LD_PRELOAD": library, "SLOW_DISK_FLAG": str(flag)}}
        group.restart("n1")
        process = group.processes["n1"]
        live, ready = e2e.await_that("an answer", 20, lambda: get("/livez")), get("/readyz")
        checks.check(live[0] == 200, "a broker is alive during its recovery", live)
        checks.check(ready[0] == 503 and "verifying" in ready[1], "it says what it is doing", ready)
        group.end(["n1"], signal.SIGTERM)
        checks.check(process.returncode == 0, "SIGTERM ends a recovery", process.returncode)


CASES = [
    short_log_pull,
    short_log_pop,
    restarting_voter,
    small_volume,
    stuck_volume,
    three_names,
    slow_start,
]


def run(checks):
    by_name = {case.__name__: case for case in CASES}
    for name in sys.argv[1:] or by_name:
        by_name[name](checks)


if __name__ == "__main__":
    e2e.main(run)
