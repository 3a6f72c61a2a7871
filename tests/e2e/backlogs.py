#!/usr/bin/env python3
"""A backlog that would fill a small volume stops the sends that feed it, and nothing else. Needs root."""

import concurrent.futures
import contextlib
import json
import subprocess
import time

import grpc

import cluster as e2e
import configured
import disks
import remoting
from delivery import SEND_BACK, SOON, VERSION, Client, command
from retention_pressure import LARGE, send

VOLUME_MIB = 64
SETTINGS = {
    "diskMaxUsedSpaceRatio": 75,
    "diskSpaceCleanForciblyRatio": 85,
    "diskSpaceWarningLevelRatio": 90,
    "mappedFileSizeCommitLog": 2 << 20,
    "commitLogPreallocateBytes": 1 << 20,
    "maxMessageSize": 1 << 19,
}
VOLUMEFUL = (VOLUME_MIB << 20) // len(LARGE)
# The leader looks at the backlogs once a second, in which this pause lets a producer fill 6 % of the volume.
PAUSE = 0.05


def problem(broker, reason):
    def found():
        problems = json.loads(command(broker, "health", "--output", "json").stdout)["problems"]
        return next((one for one in problems if one["reason"] == reason), None)

    return e2e.await_that(reason, SOON, found)


def fill(client, topic, properties=None, after_each=lambda _: None):
    """Sends until that is refused for a backlog. Returns how many were stored, and the remark."""
    stored, deadline = 0, time.monotonic() + 4 * SOON
    while stored < 2 * VOLUMEFUL and time.monotonic() < deadline:
        header = client.try_send(topic, LARGE, properties)
        if header["code"] == remoting.SUCCESS:
            after_each(stored)
            stored += 1
        elif header["code"] == remoting.SERVICE_NOT_AVAILABLE and "because" in header["remark"]:
            return stored, header["remark"]
        time.sleep(PAUSE)
    raise e2e.Broken(f"{stored} sends to {topic} were stored, and none was refused for a backlog")


def count_from(client, topic, offset=0):
    """Counts the messages that follow each other from an offset on."""
    first = offset
    while (pulled := client.pull("G", topic, offset)) and pulled[0].offset == offset:
        offset += len(pulled)
    return offset - first


def busy_neighbour(client):
    """Sends and consumes what the volume holds. Returns the remarks of refusals for a backlog."""
    remarks = []

    def step():
        header = client.try_send("Busy", LARGE)
        remarks.extend([header["remark"]] if "because" in header.get("remark", "") else [])
        return header["code"] == remoting.SUCCESS and header

    for _ in range(VOLUMEFUL):
        client.commit("G", "Busy", int(e2e.await_that("room", SOON, step)["extFields"]["queueOffset"]) + 1)
    return remarks


def send_over_grpc(address, topic):
    """Returns the encoded answer."""
    system = grpc.bytes_field(3, b"0" * 34) + grpc.varint_field(5, 1) + grpc.varint_field(6, 1)
    parts = {1: grpc.bytes_field(2, topic.encode()), 3: system, 4: b"body"}
    request = grpc.bytes_field(1, b"".join(grpc.bytes_field(*part) for part in parts.items()))
    method = "/apache.rocketmq.v2.MessagingService/SendMessage"
    return next(grpc.call(address, method, request, metadata=[("x-mq-client-id", "producer")]))


def stopped_group(checks, broker, client):
    client.commit("G", "Orders", 0)
    early = VOLUMEFUL * 2 // 5
    client.send("Orders", *[LARGE] * early)
    warning = problem(broker, "UnreadAtRisk")
    is_told = warning["group"] == "G" and "MiB of Orders" in warning["message"] and "in about" in warning["message"]
    checks.check(is_told and "raftmq group delete G" in warning["advice"], "health warns of a backlog early", warning)
    examined = subprocess.run(
        [e2e.binary(), "doctor", "-c", broker.folder / "n1.conf"], capture_output=True, text=True, check=False
    ).stdout
    checks.check("backlog: group G has not consumed" in examined, "so does the doctor", examined)
    stored, remark = fill(client, "Orders")
    stored += early
    checks.check(0.5 < stored / VOLUMEFUL < 0.8, "a lone backlog takes most of the volume", stored)
    checks.check("group G has not consumed" in remark and "group delete G" in remark, "the refusal says why", remark)
    answer = send_over_grpc(broker.all_nodes["n1"]["grpcAddress"], "Orders")
    checks.check(b"group G has not consumed" in answer, "a gRPC producer is told the same", answer)
    checks.check(problem(broker, "TopicRefused")["severity"] == "critical", "health reports the refusal")
    series = ('raftmq_backlog_remaining_seconds{group="G",topic="Orders"}', 0)
    e2e.await_that("the metric", SOON, lambda: series in broker.metrics("n1"))
    checks.check(not (remarks := busy_neighbour(client)), "a neighbour is not refused for it", remarks)
    checks.check(count_from(client, "Orders") == stored, "the group gets every message")
    client.commit("G", "Orders", stored)
    send(client, "Orders", b"next")


def unread_topic(checks, broker, client):
    stored, remark = fill(client, "Orders")
    checks.check("retention.bytes" in remark, "the refusal for a topic without a group names its limit", remark)
    checks.check(count_from(client, "Orders") == stored, "a topic that nobody has read stays")
    assert command(broker, "topic", "update", "Orders", "--attribute", "retention.bytes=1MiB", "--yes").returncode == 0
    send(client, "Orders", b"next")


def returned(client, group, offset, delay_level):
    """Returns whether the broker takes a message of Orders back, and commits it if so."""
    address = client.pull(group, "Orders", offset)[0].physical_offset
    is_taken = client.call(SEND_BACK, {"group": group, "offset": address, "delayLevel": delay_level})[0]["code"] == 0
    if is_taken:
        client.commit(group, "Orders", offset + 1)
    return is_taken


def dead_letters(checks, broker, client):
    kept = []

    def give_up(offset):
        if kept or not returned(client, "G", offset, -1):
            kept.append(offset)

    client.topic("Other")
    stored, remark = fill(client, "Orders", after_each=give_up)
    checks.check("of dead letters" in remark, "dead letters stop the topics of their group", remark)
    send(client, "Other", b"of another group")
    checks.check(count_from(client, "%DLQ%G") == stored - len(kept), "all dead letters stay")
    assert command(broker, "topic", "purge", "%DLQ%G", "--yes").returncode == 0
    send(client, "Orders", b"next")


def fail_all(checks, client, what, delay_level):
    """Each of four groups would copy the backlog, which is more than the volume holds. Returns how far they come."""
    offsets, sent = dict.fromkeys("ABCD", 0), VOLUMEFUL * 3 // 10
    for group in offsets:
        client.group(group)
        client.commit(group, "Orders", 0)
    client.send("Orders", *[LARGE] * sent)
    for offset in range(sent):
        for group in [group for group, own in offsets.items() if own == offset]:
            offsets[group] += returned(client, group, offset, delay_level)
            time.sleep(PAUSE)
    checks.check(min(offsets.values()) < sent, f"{what} that would fill the disk are refused", offsets)
    send(client, "Busy", b"of another group")
    rests = [count_from(client, "Orders", offset) == sent - offset for offset in offsets.values()]
    checks.check(all(rests), f"the messages of refused {what} stay in the topic", rests)
    return offsets, sent


def groups_give_up(checks, broker, client):
    offsets, sent = fail_all(checks, client, "dead letters", -1)
    for group, count in offsets.items():
        client.commit(group, "Orders", sent)
        done = command(broker, "group", "redrive", group, "--yes")
        redriven = count_from(client, f"%RETRY%{group}")
        checks.check(redriven == count, f"the dead letters of {group} can be redriven", (redriven, count, done.stderr))
        client.commit(group, f"%RETRY%{group}", count)
    send(client, "Orders", b"next")


def failing_groups(checks, _, client):
    offsets, sent = fail_all(checks, client, "retries", 4)

    def consume_retries():
        counts = {group: remoting.queue_bounds(client.node["address"], f"%RETRY%{group}", 0)[1] for group in offsets}
        for group, count in counts.items():
            client.commit(group, "Orders", sent)
            client.commit(group, f"%RETRY%{group}", count)
        return counts == offsets

    e2e.await_that("all retries", 4 * SOON, consume_retries)
    send(client, "Orders", b"next")


def timers(checks, _, client):
    """With cleanFileForciblyEnable=false, so the delivered messages stay too."""
    client.commit("G", "Orders", 0)
    stored, remark = fill(client, "Orders", {"TIMER_DELIVER_MS": int(time.time() + 40) * 1000})
    checks.check("of delayed messages" in remark, "timers stop delayed sends", remark)
    send(client, "Busy", b"not delayed")
    e2e.await_that("all timers", 4 * SOON, lambda: count_from(client, "Orders") == stored)


def subscribe(client, group, expression, model="CLUSTERING"):
    subscription = {"topic": "Orders", "subString": expression, "expressionType": "TAG", "subVersion": 1}
    consumer = {"groupName": group, "consumeType": "CONSUME_ACTIVELY", "messageModel": model}
    body = {"clientID": "reader", "consumerDataSet": [consumer | {"subscriptionDataSet": [subscription]}]}
    client.write(remoting.HEART_BEAT, {}, json.dumps(body).encode(), version=VERSION)
    assert client.answer()[0]["code"] == remoting.SUCCESS


def overflow(client, announce):
    """Sends more than the volume holds, with a tag, while a consumer stays a member."""
    for _ in range(3 * VOLUMEFUL // 2):
        announce()
        send(client, "Orders", LARGE, {"TAGS": "common"})
    return remoting.queue_bounds(client.node["address"], "Orders", 0)


def rare_matches(checks, broker, client):
    """As a lite pull consumer, which commits only after a match."""
    client.commit("G", "Orders", 0)
    first, end = overflow(client, lambda: subscribe(client, "G", "rare"))
    checks.check(first > 0, "what no filter of a running group selects is no backlog")
    send(client, "Orders", b"match", {"TAGS": "rare"})
    busy_neighbour(client)
    checks.check(count_from(client, "Orders", end) == 1, "what it selects stays")
    client.pull("G", "Orders", 0)
    lost = broker.metric("n1", "raftmq_messages_skipped_total")
    checks.check(lost == 0, "what it does not select is no loss", lost)


def broadcast(checks, _, client):
    client.group("B")
    first, _ = overflow(client, lambda: subscribe(client, "B", "*", "BROADCASTING"))
    checks.check(first > 0, "a topic whose consumers broadcast is not refused")


def try_case(checks, case, broker):
    broker.start()
    with Client(broker) as client:
        client.group("G")
        for topic in ("Orders", "Busy"):
            client.topic(topic)
            client.await_route(topic)
        client.commit("G", "Busy", 0)
        case(checks, broker, client)


def run(checks):
    cases = (stopped_group, unread_topic, dead_letters, failing_groups, groups_give_up, timers, rare_matches, broadcast)
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        brokers = []
        for case in cases:
            (folder / case.__name__).mkdir()
            settings = SETTINGS | {"cleanFileForciblyEnable": str(case is not timers).lower()}
            brokers.append(configured.Brokers(folder / case.__name__, settings, count=1))
            stack.enter_context(disks.small_disks([disks.of(brokers[-1], "n1")], VOLUME_MIB, "tmpfs"))
            stack.callback(brokers[-1].stop)
        # A broker ends with the thread that has started it.
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(len(cases)))
        for tried in [pool.submit(try_case, checks, *pair) for pair in zip(cases, brokers, strict=True)]:
            tried.result()


if __name__ == "__main__":
    e2e.main(run)
