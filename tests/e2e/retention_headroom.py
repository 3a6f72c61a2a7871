#!/usr/bin/env python3
"""Unread messages outlast consumed ones also if their copies need more space than the watermarks leave. Needs root."""

import concurrent.futures
import contextlib
import shutil
import struct

import cluster as e2e
import configured
import disks
import remoting
from delivery import Client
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
BATCH, BATCHES = 5_000, 130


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


def send_consumed_until(client, what, is_done):
    def step():
        for _ in range(20):
            client.commit("G", "Busy", int(send(client, "Busy", LARGE)["queueOffset"]) + 1)
        return is_done()

    e2e.await_that(what, 240, step)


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


def tiny_messages(checks, broker):
    one = struct.pack(">iiiiish", 23, 0, 0, 0, 1, b"x", 0)
    with start(broker, {}) as client:
        subscribe(client, "Unread")
        for _ in range(BATCHES):
            client.ok(remoting.SEND_MESSAGE, remoting.send_fields("Unread", "", batch="true"), one * BATCH)
        turn_over(client)
        check_whole(checks, client, "Unread", BATCH * BATCHES, "a large backlog of tiny messages stays")


def too_late(checks, broker):
    """The volume is too full for the copy already when the broker may begin to delete."""

    def is_nearly_full():
        usage = shutil.disk_usage(disks.of(broker, "n1"))
        return usage.used > 0.82 * usage.total

    with start(broker, QUARTER | {"cleanFileForciblyEnable": "false"}) as client:
        subscribe(client, "Clicks", "Orders")
        client.send("Clicks", *[LARGE] * BACKLOG)
        client.send("Orders", *[LARGE] * 10)
        send_consumed_until(client, "a nearly full volume", is_nearly_full)
    with start(broker, QUARTER) as client:
        send_consumed_until(client, "the purge of the first segment", lambda: bounds(client, "Clicks")[0] > 0)
        check_whole(checks, client, "Orders", 10, "a small backlog stays beside one that does not fit")
    named = [line for line in broker.log_of("n1").read_text().splitlines() if "deleting the oldest" in line]
    checks.check(named and all("Clicks" in line and "Orders" not in line for line in named), "the loser is named", named)


def run(checks):
    cases = (tiny_messages, large_segments, former_segments, too_late)
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        brokers = []
        for case in cases:
            (folder / case.__name__).mkdir()
            brokers.append(configured.Brokers(folder / case.__name__, SETTINGS, count=1))
            stack.enter_context(disks.small_disks([disks.of(brokers[-1], "n1")], VOLUME_MIB, "tmpfs"))
            stack.callback(brokers[-1].stop)
        # A broker ends with the thread that has started it.
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(len(cases)))
        for tried in [pool.submit(case, checks, broker) for case, broker in zip(cases, brokers, strict=True)]:
            tried.result()


if __name__ == "__main__":
    e2e.main(run)
