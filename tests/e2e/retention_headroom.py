#!/usr/bin/env python3
"""Unread messages outlast consumed ones also if their copies need more space than the watermarks leave. Needs root."""

import concurrent.futures
import contextlib
import os
import shutil
import struct
import time

import cluster as e2e
import configured
import disks
import remoting
from delivery import SOON, Client
from retention_pressure import LARGE, send

SETTINGS = {
    "diskMaxUsedSpaceRatio": 75,
    "diskSpaceCleanForciblyRatio": 85,
    "diskSpaceWarningLevelRatio": 90,
    "commitLogPreallocateBytes": 1 << 20,
    "maxMessageSize": 1 << 20,
}
VOLUME_MIB = 256
QUARTER = {"mappedFileSizeCommitLog": VOLUME_MIB << 18}
# Nearly fills such a segment.
BACKLOG = 300
BATCH = 5_000
AT_RISK = 'raftmq_problem{reason="UnreadAtRisk"}'
# How long a broker gets to do what it must not. Unit: seconds.
REST = 8


def start(broker, settings):
    broker.stop()
    broker.settings = SETTINGS | settings
    broker.start()
    return Client(broker)


def subscribe(client, *topics):
    client.group("G")
    for topic in (*topics, "Busy"):
        client.topic(topic)
        client.commit("G", topic, 0)


def bounds(client, topic):
    return tuple(remoting.queue_bounds(client.node["address"], topic, 0))


def used_share(broker):
    usage = shutil.disk_usage(disks.of(broker, "n1"))
    return usage.used / usage.total


def send_consumed_until(client, what, is_done):
    def step():
        for _ in range(20):
            client.commit("G", "Busy", int(send(client, "Busy", LARGE)["queueOffset"]) + 1)
        return is_done()

    e2e.await_that(what, 240, step)


def send_tiny(client, count):
    one = struct.pack(">iiiiish", 23, 0, 0, 0, 1, b"x", 0)
    for _ in range(count // BATCH):
        client.ok(remoting.SEND_MESSAGE, remoting.send_fields("Unread", "", batch="true"), one * BATCH)


def turn_over(client):
    """Goes on until the log has been replaced."""
    end = bounds(client, "Busy")[1] + (VOLUME_MIB << 19) // len(LARGE)
    send_consumed_until(client, "the purge of consumed messages", lambda: bounds(client, "Busy")[0] > end)


def check_whole(checks, client, topic, count, subject):
    first = [message.offset for message in client.pull("G", topic)[:1]]
    checks.check((bounds(client, topic), first) == ((0, count), [0]), subject, bounds(client, topic))


def large_segments(checks, broker):
    with start(broker, QUARTER) as client:
        subscribe(client, "Unread")
        client.send("Unread", *[LARGE] * BACKLOG)
        turn_over(client)
        check_whole(checks, client, "Unread", BACKLOG, "a backlog in a segment of a quarter of the volume stays")


def former_segments(checks, broker):
    """As after an upgrade: the backlog is in the second of two segments that are larger than the new ones."""
    with start(broker, QUARTER) as client:
        subscribe(client, "Unread")
        send_consumed_until(client, "a full segment", lambda: bounds(client, "Busy")[1] > BACKLOG + 30)
        client.send("Unread", *[LARGE] * BACKLOG)
    with start(broker, {}) as client:
        turn_over(client)
        check_whole(checks, client, "Unread", BACKLOG, "a backlog in a segment of a former size stays")


def former_segments_unread(checks, broker):
    """At first, the whole log is unread, so copying frees nothing. The volume is twice as large as the others."""
    count = 1_670
    with start(broker, {key: 2 * size for key, size in QUARTER.items()}) as client:
        subscribe(client, "Unread")
        # Sends to a backlog of this size are refused, so a reset makes it.
        for offset in range(count):
            client.send("Unread", LARGE)
            client.commit("G", "Unread", offset + 1)
        client.commit("G", "Unread", 0)
    with start(broker, {}) as client:
        turn_over(client)
        check_whole(checks, client, "Unread", count, "a backlog that fills the former segments stays")


def early_warning(checks, broker):
    """The backlog is a fifth below the size at which its topic is refused, which large segments lower."""
    with start(broker, QUARTER) as client:
        subscribe(client, "Unread")
        client.send("Unread", *[LARGE] * 500)
        e2e.await_that("the warning", SOON, lambda: (AT_RISK, 1) in broker.metrics("n1"))
        checks.check(used_share(broker) < 0.75, "a lack of room for copies is reported before the disk is short")


def tiny_messages(checks, broker):
    with start(broker, {}) as client:
        subscribe(client, "Unread")
        send_tiny(client, 650_000)
        turn_over(client)
        check_whole(checks, client, "Unread", 650_000, "a large backlog of tiny messages stays")


def too_many_tiny_messages(checks, broker):
    """Their copies would take the disk above the watermark, and most of the log."""
    with start(broker, {}) as client:
        subscribe(client, "Unread")
        send_tiny(client, 870_000)
        send_consumed_until(client, "a volume that is short of space", lambda: used_share(broker) > 0.76)
        time.sleep(REST)
        checks.check(bounds(client, "Busy")[0] == 0 and used_share(broker) < 0.85, "nothing is copied in vain")
        check_whole(checks, client, "Unread", 870_000, "too large a backlog stays below the watermark")


def foreign_file(checks, broker, restarts=False):
    """The file comes during an early copy. With both, the disk is full."""
    filler = disks.of(broker, "n1") / disks.FILLER
    with start(broker, QUARTER) as client:
        subscribe(client, "Unread")
        client.send("Unread", *[LARGE] * BACKLOG)
        for _ in range(BACKLOG + 105):
            client.commit("G", "Busy", int(send(client, "Busy", LARGE)["queueOffset"]) + 1)
        before, deadline = used_share(broker), time.monotonic() + SOON
        while used_share(broker) < before + 0.01 and time.monotonic() < deadline:
            time.sleep(0.001)
        with open(filler, "wb") as file:
            os.posix_fallocate(file.fileno(), 0, 45 << 20)
    if restarts:
        time.sleep(REST)
        broker.kill("n1")
        broker.start()
    time.sleep(2 * REST)
    filler.unlink()
    with Client(broker) as client:
        send(client, "Busy", LARGE)
        subject = "an early copy that runs out of space loses nothing" + " at a restart" * restarts
        check_whole(checks, client, "Unread", BACKLOG, subject)


def foreign_file_and_restart(checks, broker):
    foreign_file(checks, broker, restarts=True)


def too_late(checks, broker):
    """The volume is too full for the copy already when the broker may begin to delete."""
    with start(broker, QUARTER | {"cleanFileForciblyEnable": "false"}) as client:
        subscribe(client, "Clicks", "Orders")
        client.send("Clicks", *[LARGE] * BACKLOG)
        client.send("Orders", *[LARGE] * 10)
        send_consumed_until(client, "a nearly full volume", lambda: used_share(broker) > 0.82)
    with start(broker, QUARTER) as client:
        while (header := client.try_send("Busy", LARGE))["code"] == remoting.SUCCESS:
            client.commit("G", "Busy", int(header["extFields"]["queueOffset"]) + 1)
        time.sleep(2 * REST)
        check_whole(checks, client, "Clicks", BACKLOG, "a backlog whose copy does not fit stays, and sends wait")
        client.commit("G", "Clicks", BACKLOG)
        send(client, "Busy", LARGE)
        check_whole(checks, client, "Orders", 10, "sends go on once it is consumed, and a small backlog stays")


def run(checks):
    cases = [tiny_messages, too_many_tiny_messages, large_segments, former_segments, former_segments_unread]
    cases += [early_warning, foreign_file, foreign_file_and_restart, too_late]
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        brokers = []
        for case in cases:
            (folder / case.__name__).mkdir()
            brokers.append(configured.Brokers(folder / case.__name__, SETTINGS, count=1))
            size = 2 * VOLUME_MIB if case is former_segments_unread else VOLUME_MIB
            stack.enter_context(disks.small_disks([disks.of(brokers[-1], "n1")], size, "tmpfs"))
            stack.callback(brokers[-1].stop)
        # A broker ends with the thread that has started it.
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(len(cases)))
        for tried in [pool.submit(case, checks, broker) for case, broker in zip(cases, brokers, strict=True)]:
            tried.result()


if __name__ == "__main__":
    e2e.main(run)
