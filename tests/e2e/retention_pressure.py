#!/usr/bin/env python3
"""What a single broker spares when its small volume fills up, and that it comes to rest. Needs root."""

import concurrent.futures
import contextlib
import json
import time

import cluster as e2e
import configured
import disks
import remoting
import transactions
from delivery import SOON, Client, bodies, gather

VOLUME_MIB = 32
SETTINGS = {
    "mappedFileSizeCommitLog": 4 << 20,
    "maxMessageSize": 1 << 20,
    "diskMaxUsedSpaceRatio": 50,
    "diskSpaceCleanForciblyRatio": 60,
    "diskSpaceWarningLevelRatio": 80,
    "transactionCheckInterval": 600_000,
}
LARGER_MIB = 256
LARGER = {"diskMaxUsedSpaceRatio": 70, "diskSpaceCleanForciblyRatio": 75, "diskSpaceWarningLevelRatio": 80}
LARGE = bytes(200_000)
# Enough to fill the volume, so that the first segments go.
MESSAGES = (VOLUME_MIB << 20) // len(LARGE)
END_TRANSACTION, TOPIC_USAGE = 37, 21112


def send(client, topic, body, properties=None, **fields):
    def is_taken():
        header = client.try_send(topic, body, properties, **fields)
        return header["code"] == remoting.SUCCESS and header["extFields"]

    return e2e.await_that("room for a message", SOON, is_taken)


def end_of(client, topic):
    return remoting.queue_bounds(client.node["address"], topic, 0)[1]


def send_delayed(client, delay):
    """Consumes what has been delivered, also while the send is refused."""

    def is_taken():
        client.commit("G", "Busy", end_of(client, "Busy"))
        return client.try_send("Busy", LARGE, delay)["code"] == remoting.SUCCESS

    e2e.await_that("room for a delayed message", SOON, is_taken)


def far_timer(checks, broker, client):
    """It lies among short timers, which are delivered and consumed. The restart rebuilds the due index."""
    client.topic("Far")
    send(client, "Far", b"far", {"TIMER_DELAY_SEC": 25})
    for _ in range(MESSAGES):
        send_delayed(client, {"TIMER_DELAY_MS": 1})
    checks.check(remoting.queue_bounds(client.node["address"], "rmq_sys_wheel_timer", 0)[0] > 1, "timers were purged")
    broker.kill("n1")
    broker.start()
    with Client(broker) as again:
        e2e.await_that("the far timer", 60, lambda: again.pull("G", "Far"))
        checks.check(bodies(again.pull("G", "Far")) == [b"far"], "a far timer among delivered ones comes once")


def quiet_delay_level(checks, _, client):
    send(client, "Busy", b"quiet", {"DELAY": 17})
    for _ in range(MESSAGES):
        send_delayed(client, {"DELAY": 1})
    quiet, busy = (remoting.queue_bounds(client.node["address"], "SCHEDULE_TOPIC_XXXX", queue)[0] for queue in (16, 0))
    checks.check(quiet == 0 < busy, "a delay level keeps its message beside one that fills the disk", (quiet, busy))


def open_transaction(checks, _, client):
    def prepare(topic, body):
        half = send(client, topic, body, {"TRAN_MSG": "true", "PGROUP": "P"}, sysFlag=4)
        fields = {"producerGroup": "P", "topic": topic, "commitOrRollback": transactions.COMMIT, "msgId": half["msgId"]}
        return fields | {"tranStateTableOffset": half["queueOffset"], "commitLogOffset": int(half["msgId"][-16:], 16)}

    client.topic("Slow")
    slow = prepare("Slow", b"slow")
    for _ in range(MESSAGES):
        client.ok(END_TRANSACTION, prepare("Busy", LARGE) | {"commitOrRollback": transactions.ROLL_BACK})
    e2e.await_that("the commit", SOON, lambda: client.call(END_TRANSACTION, slow)[0]["code"] == remoting.SUCCESS)
    checks.check(bodies(client.pull("G", "Slow")) == [b"slow"], "an open transaction among ended ones can be committed")


def popped_message(checks, _, client):
    """Its consumer has died, and the group has consumed all later ones."""
    send(client, "Busy", b"held")
    client.pop("G", "Busy", invisible_ms=25_000)
    for _ in range(MESSAGES):
        client.commit("G", "Busy", int(send(client, "Busy", LARGE)["queueOffset"]) + 1)
    checks.check(remoting.queue_bounds(client.node["address"], "Busy", 0)[0] > 1, "the later messages were purged")
    again = gather(1, lambda: time.sleep(0.2) or client.pop("G", "Busy"))
    checks.check(bodies(again) == [b"held"], "a popped message among consumed ones comes again")


def quiet_lite_topic(checks, _, client):
    client.topic("chat", attributes="+message.type=LITE")
    client.group("agents", attributes={"+lite.bind.topic": "chat"})
    address = int(send(client, "chat", b"quiet", {"__LITE_TOPIC": "quiet"})["msgId"][-16:], 16)
    for _ in range(MESSAGES):
        client.commit("G", "Busy", int(send(client, "Busy", LARGE)["queueOffset"]) + 1)
    checks.check(remoting.queue_bounds(client.node["address"], "Busy", 0)[0] > 1, "the consumed messages were purged")
    found = client.ok(33, {"offset": address, "topic": "chat"})[1]
    checks.check(b"quiet" in found, "a lite topic keeps its unread message beside a busy topic")


def brief_topic(checks, _, client):
    """With cleanFileForciblyEnable=false."""
    client.topic("Brief", attributes="+retention.time=1s")
    send(client, "Busy", b"unexpired")
    client.commit("G", "Busy", 1)
    for _ in range(MESSAGES):
        send(client, "Brief", LARGE)
    checks.check(bodies(client.pull("G", "Busy")) == [b"unexpired"], "only what has expired makes room")


def full_of_promises(checks, _, client):
    """A few large messages follow many small ones, which a sample of sizes would miss."""
    client.topic("Kept", attributes="+retention.time=forever")
    client.send("Kept", *[b"x"] * 5_000)
    while client.try_send("Kept", LARGE)["code"] == remoting.SUCCESS:
        time.sleep(0.01)
    ends = []

    def is_at_rest():
        time.sleep(3)
        ends.append(json.loads(client.ok(28, {})[1])["table"]["commitLogMaxOffset"])
        return len(ends) > 1 and ends[-1] == ends[-2]

    e2e.await_that("the end of copying", SOON, is_at_rest)
    usage = json.loads(client.ok(TOPIC_USAGE, {"topic": "Kept"})[1])
    checks.check(usage["messages"] == end_of(client, "Kept"), "a full disk deletes nothing that is promised", usage)


def many_queues(checks, _, client):
    """With the default segment size, which the broker reduces. Two fifths of the volume are unread."""
    queues, body = 100, bytes(40_000)
    client.topic("Unread", queues)
    client.commit("G", "Unread", 0)
    for number in range(LARGER_MIB * 10):
        send(client, "Unread", body, queueId=number % queues)

    def has_purged_consumed_ones():
        for _ in range(10):
            client.commit("G", "Busy", int(send(client, "Busy", LARGE)["queueOffset"]) + 1)
        return remoting.queue_bounds(client.node["address"], "Busy", 0)[0] > 0

    e2e.await_that("the purge of the backlog's segments", 120, has_purged_consumed_ones)
    lost = sum(remoting.queue_bounds(client.node["address"], "Unread", queue)[0] for queue in range(queues))
    checks.check(lost == 0, "a backlog in many queues outlasts consumed messages", lost)


def try_case(checks, case, broker):
    broker.start()
    with Client(broker) as client:
        client.topic("Busy")
        client.group("G")
        client.commit("G", "Busy", 0)
        case(checks, broker, client)


def run(checks):
    cases = (far_timer, open_transaction, popped_message, quiet_lite_topic, brief_topic, full_of_promises, many_queues)
    cases += (quiet_delay_level,)
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        brokers = []
        for case in cases:
            (folder / case.__name__).mkdir()
            settings = SETTINGS | {"cleanFileForciblyEnable": str(case is not brief_topic).lower()}
            settings, size = (LARGER, LARGER_MIB) if case is many_queues else (settings, VOLUME_MIB)
            brokers.append(configured.Brokers(folder / case.__name__, settings, count=1))
            stack.enter_context(disks.small_disks([disks.of(brokers[-1], "n1")], size, "tmpfs"))
            stack.callback(brokers[-1].stop)
        # They mostly wait. A broker ends with the thread that has started it.
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(len(cases)))
        for tried in [pool.submit(try_case, checks, *pair) for pair in zip(cases, brokers, strict=True)]:
            tried.result()


if __name__ == "__main__":
    e2e.main(run)
