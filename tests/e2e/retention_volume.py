#!/usr/bin/env python3
"""retention_volume.py [TIMES]: a busy topic writes TIMES (10) the size of the volumes, which differ.

A topic that is kept for ever and one that nobody has read yet must stay whole for a stock Java consumer: through a
failover, at a replaced member, and in a restored clone whose original is deleted. Then the busy topic's consumer stops:
an alert must come before its sends are refused, and both backlogs must stay. Needs root.
"""

import contextlib
import os
import shutil
import sys
import time

import archived
import cluster as e2e
import configured
import disks
import java
import remoting
from delivery import Client

VOLUMES_MIB = {"n1": 96, "n2": 112, "n3": 128}
SETTINGS = {
    "mappedFileSizeCommitLog": 8 << 20,
    "maxMessageSize": 1 << 20,
    "diskMaxUsedSpaceRatio": 70,
    "diskSpaceCleanForciblyRatio": 80,
    "diskSpaceWarningLevelRatio": 92,
    "archiveIntervalMillis": 500,
}
QUIET, QUEUES = ("Kept", "Unread"), 4
CLICK = os.urandom(128 << 10)
# Unit: seconds.
PATIENCE = 120


class Load:
    """Sends clicks, and one message to each quiet topic after every eighth."""

    def __init__(self, group):
        self.group, self.client, self.sent = group, None, set()

    def send(self, topic, body, queue=0):
        def attempt():
            try:
                self.client = self.client or Client(self.group)
                header = self.client.try_send(topic, body, queueId=queue)
                if header["code"] == remoting.SUCCESS and topic == "Clicks":
                    self.client.commit("stats", topic, int(header["extFields"]["queueOffset"]) + 1)
                return header["code"] == remoting.SUCCESS
            except (OSError, remoting.Failed):
                self.client = None
                return False

        e2e.await_that(f"a send to {topic}", PATIENCE, attempt)

    def write(self, mebibytes):
        for _ in range(mebibytes):
            for _ in range(8):
                self.send("Clicks", CLICK)
            body = f"order-{len(self.sent)}"
            for topic in QUIET:
                self.send(topic, body.encode(), len(self.sent) % QUEUES)
            self.sent.add(body)


def check_whole(checks, brokers, load, label):
    for topic in QUIET:
        address = brokers.all_nodes[brokers.await_leader()]["address"]
        name_server = f"127.0.0.1:{brokers.all_nodes[brokers.await_leader()]['nameServerPort']}"
        e2e.await_that("a route", PATIENCE, lambda: remoting.master(name_server, topic) == address)  # noqa: B023
        count = sum(remoting.queue_bounds(address, topic, queue)[1] for queue in range(QUEUES))
        name = f"{topic}-{label.replace(' ', '-')}"
        consumer = java.program(brokers.folder, name, "client55", "compat.Drain", name_server, name, topic, count, 60)
        consumer.await_end(PATIENCE)
        missing = load.sent - {line.split()[-1] for line in consumer.text().splitlines() if line}
        checks.check(not missing, f"{label}: Java reads all {len(load.sent)} of {topic}", sorted(missing)[:9])


def replace(group, name):
    group.kill(name)
    shutil.rmtree(disks.of(group, name) / "store")
    group.restart(name)
    group.await_ready()
    archived.must("admin", "transfer", "--address", group.all_nodes[group.await_leader()]["httpAddress"], "--to", name)
    e2e.await_that("the new member to lead", PATIENCE, lambda: group.leader() == name)


def overflow(checks, group, load):
    """The consumer of the clicks stops."""
    leader = group.await_leader()
    address = group.all_nodes[leader]["address"]
    unread, has_warned = remoting.committed_offset(address, "stats", "Clicks", 0), False
    with Client(group) as client:
        while "has not consumed" not in client.try_send("Clicks", CLICK).get("remark", ""):
            has_warned |= "UnreadAtRisk" in str(group.status(leader).get("problems"))
            time.sleep(0.03)
    checks.check(has_warned, "the problem UnreadAtRisk comes before sends are refused")
    checks.check(remoting.queue_bounds(address, "Clicks", 0)[0] <= unread, "the large backlog stays")
    check_whole(checks, group, load, "beside an overflow")


def run(checks):
    times = int(sys.argv[1]) if len(sys.argv) > 1 else 10
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        site = stack.enter_context(archived.in_folder(folder))
        group = configured.Brokers(folder, SETTINGS | site.settings)
        for name, size in VOLUMES_MIB.items():
            stack.enter_context(disks.small_disks([disks.of(group, name)], size, "tmpfs"))
        stack.callback(group.stop)
        group.start()
        with Client(group) as client:
            client.topic("Kept", QUEUES, attributes="+retention.time=forever")
            for topic, reader in (("Unread", "billing"), ("Clicks", "stats")):
                client.topic(topic, QUEUES if topic in QUIET else 1)
                client.group(reader)
                client.commit(reader, topic, 0)
        load, half = Load(group), times * max(VOLUMES_MIB.values()) // 2
        load.write(half)
        leader = group.await_leader()
        group.kill(leader)
        load.write(16)
        group.restart(leader)
        load.write(half)
        check_whole(checks, group, load, "after a failover")
        replace(group, next(name for name in group.all_nodes if name != group.await_leader()))
        check_whole(checks, group, load, "at a replaced member")
        overflow(checks, group, load)
        archived.must("backup", "create", "last", "--address", group.all_nodes[group.await_leader()]["httpAddress"])
        group.stop()
        clone = site.broker("clone", **SETTINGS)
        stack.enter_context(disks.small_disks([disks.of(clone, "n1")], 2 * max(VOLUMES_MIB.values()), "tmpfs"))
        stack.callback(clone.stop)
        archived.must("restore", "-c", clone.conf, "--backup", "last")
        for name in group.all_nodes:
            shutil.rmtree(disks.of(group, name) / "store")
        del clone.settings["archiveUrl"]
        shutil.rmtree(folder / "bucket")
        clone.start()
        check_whole(checks, clone, load, "in a clone")


if __name__ == "__main__":
    e2e.main(run)
