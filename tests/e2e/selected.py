#!/usr/bin/env python3
"""selected.py [KILLS]: expressions, ordered pops and key queries while leaders are killed with -9.

One consumer pulls with an SQL92 expression: it must get each matching message once and in order, and no other. Two
consumers pop in order: neither may get a message before the one in front of it is done. And each new leader must find
messages by their keys at once.
"""

import random
import sys
import threading
import time

import cluster as e2e
import configured as own
import keys
import pops
import remoting
import timers

TOPIC = "selected"
QUEUES = 4
EXPRESSION = "color IN ('red', 'green') AND n > 99 AND note IS NULL"
NOT_FOUND, RETRY_AT_ONCE, MOVED = 19, 20, 21
# Minimum number of messages between two kills of a leader, and how many are then looked up by key.
MESSAGES = 200
SEARCHES = 20
# Invisible time of messages that are popped in order. Unit: ms.
INVISIBLE = 5000
# Timeout for the last message. Unit: seconds.
LATE_MAX = 120


def fits(key):
    """Returns whether the expression selects a message."""
    return key % 3 < 2 and key > 99 and key % 7 != 0


def properties(key):
    """Returns the properties of a message, apart from its unique key."""
    color = ("red", "green", "blue")[key % 3]
    note = "note\x01x\x02" if key % 7 == 0 else ""
    return f"KEYS\x01k{key}\x02color\x01{color}\x02n\x01{key}\x02{note}"


class Producer(threading.Thread):
    """Sends messages to any broker that accepts them; each queue in order."""

    def __init__(self, group):
        super().__init__(daemon=True)
        self.client = remoting.Client(group.addresses())
        self.sent, self.unknown = [], set()
        self.stopping = threading.Event()

    def run(self):
        key = 0
        while not self.stopping.is_set():
            key += 1
            try:
                pops.send(self.client, TOPIC, key, properties(key), key % QUEUES)
                self.sent.append(key)
            except (OSError, remoting.Failed, ValueError):
                self.unknown.add(key)
            self.stopping.wait(0.002)


class Puller(threading.Thread):
    """Pulls all queues with the expression."""

    def __init__(self, group):
        super().__init__(daemon=True)
        self.client = remoting.Client(group.addresses())
        self.next = [0] * QUEUES
        self.got = [[] for _ in range(QUEUES)]
        # Answers that would move the consumer backwards or to another offset.
        self.strange = []
        self.stopping = threading.Event()

    def run(self):
        while not self.stopping.is_set():
            for queue_id in range(QUEUES):
                try:
                    self.pull(queue_id)
                except (OSError, remoting.Failed, ValueError):
                    self.stopping.wait(0.02)
            self.stopping.wait(0.005)

    def pull(self, queue_id):
        """Pulls from a queue once."""
        fields = {
            "consumerGroup": "e2e_selecting",
            "topic": TOPIC,
            "queueId": queue_id,
            "queueOffset": self.next[queue_id],
            "maxMsgNums": 32,
            "sysFlag": 4,
            "commitOffset": 0,
            "suspendTimeoutMillis": 0,
            "subscription": EXPRESSION,
            "subVersion": 0,
            "expressionType": "SQL92",
        }
        header, body = self.client.call(remoting.PULL_MESSAGE, fields)
        if header["code"] == MOVED:
            self.strange.append(f"queue {queue_id}: {header}")
        if header["code"] not in (remoting.SUCCESS, NOT_FOUND, RETRY_AT_ONCE):
            self.client.next_replica()
            return
        place = 0
        while place < len(body):
            size = int.from_bytes(body[place : place + 4], "big")
            self.got[queue_id].append(timers.parsed(body[place : place + size])[0])
            place += size
        after = int(header["extFields"]["nextBeginOffset"])
        if after < self.next[queue_id]:
            self.strange.append(f"queue {queue_id}: from {self.next[queue_id]} back to {after}")
        self.next[queue_id] = max(after, self.next[queue_id])


class Ordered(threading.Thread):
    """Pops in order and acknowledges one message after another."""

    def __init__(self, group, name, done):
        super().__init__(daemon=True)
        self.client = remoting.Client(group.addresses())
        self.name_of_attempt = name
        # (queue, offset, key) in the order in which the consumers began to process messages; shared by both.
        self.done = done
        self.stopping = threading.Event()

    def run(self):
        attempt = 0
        while not self.stopping.is_set():
            order = {"order": "true", "attemptId": f"{self.name_of_attempt}{attempt}", "invisibleTime": INVISIBLE}
            try:
                found = pops.pop(self.client, TOPIC, maxMsgNums=8, pollTime=500, **order)
            except (OSError, remoting.Failed, ValueError):
                # Retry with the same attempt id, which returns the same messages if there were any.
                self.stopping.wait(0.02)
                continue
            attempt += 1
            for message in found:
                # Leave a message that is close to its deadline: another consumer may get it soon.
                if pops.now_ms() > message.deadline() - INVISIBLE / 2 or not self.consume(message):
                    break

    def consume(self, message):
        """Processes and acknowledges a message; returns whether the next one may be processed."""
        self.done.append((message.queue_id, message.offset, message.key))
        for _ in range(20):
            try:
                if pops.ack(self.client, message) == remoting.SUCCESS:
                    return True
                self.client.next_replica()
            except (OSError, remoting.Failed, ValueError):
                pass
            time.sleep(0.05)
        return False


def run(checks):
    kills = int(sys.argv[1]) if len(sys.argv) > 1 else 4
    with own.running_brokers({"enablePropertyFilter": "true"}) as group:
        leader = group.nodes()[group.await_leader()]["address"]
        remoting.create_topic(leader, TOPIC, QUEUES)
        remoting.create_group(leader, "e2e_selecting")
        remoting.create_group(leader, pops.GROUP)
        done = []
        producer, puller = Producer(group), Puller(group)
        ordered = [Ordered(group, name, done) for name in "ab"]
        for thread in [producer, puller, *ordered]:
            thread.start()
        missing = under_kills(group, producer, kills)
        checks.check(not missing, f"{kills * SEARCHES} messages are found by their keys at the next leader", missing[:5])
        producer.stopping.set()
        producer.join(20)
        sent = set(producer.sent)
        e2e.await_that("the selected", LATE_MAX, lambda: wanted(sent) <= {key for got in puller.got for key in got})
        e2e.await_that("all in order", LATE_MAX, lambda: sent <= {key for _, _, key in list(done)})
        for thread in [puller, *ordered]:
            thread.stopping.set()
            thread.join(20)
        judge_selected(checks, producer, puller, kills)
        judge_order(checks, producer, done, kills)
        checks.check(not group.deaths, "no broker has ended by itself", group.deaths)


def under_kills(group, producer, kills):
    """Kills leaders while messages are sent; returns the keys that the next leader did not find."""
    missing = []
    for _ in range(kills):
        seen = len(producer.sent)
        e2e.await_that("messages", 60, lambda seen=seen: len(producer.sent) > seen + MESSAGES)
        known = list(producer.sent)
        leader = group.await_leader()
        group.kill(leader)
        address = group.nodes()[group.await_leader(besides=(leader,))]["address"]
        # The index may still lack the newest messages.
        for key in known[-SEARCHES // 2 :] + random.choices(known, k=SEARCHES // 2):
            found = keys.query(address, f"k{key}", topic=TOPIC)
            if len(found) != 1:
                missing.append((key, found))
        group.restart(leader)
    group.await_ready()
    return missing


def wanted(sent):
    """Returns the keys that the expression selects."""
    return {key for key in sent if fits(key)}


def judge_selected(checks, producer, puller, kills):
    """Checks what the consumer with the expression received."""
    got = [key for queue in puller.got for key in queue]
    lost = wanted(producer.sent) - set(got)
    others = [key for key in got if not fits(key)]
    sent = set(producer.sent)
    known = [[key for key in queue if key in sent] for queue in puller.got]
    swapped = [queue_id for queue_id, queue in enumerate(known) if queue != sorted(queue)]
    checks.check(
        not lost and not others and not swapped and len(got) == len(set(got)) and not puller.strange,
        f"{len(got)} of {len(producer.sent)} messages fit and were pulled once and in order, after {kills} kills",
        f"lost {sorted(lost)[:5]}, do not fit {others[:5]}, out of order in {swapped}, "
        f"{len(got) - len(set(got))} twice, answers {puller.strange[:5]}",
    )


def judge_order(checks, producer, done, kills):
    """Checks the order of the pops: a message may be processed again, but never before the one in front of it."""
    newest, early = {}, []
    for queue_id, offset, key in done:
        if offset > newest.get(queue_id, -1) + 1:
            early.append((queue_id, offset, key, newest.get(queue_id)))
        newest[queue_id] = max(offset, newest.get(queue_id, -1))
    lost = set(producer.sent) - {key for _, _, key in done}
    again = len(done) - len({key for _, _, key in done})
    checks.check(
        not early and not lost,
        f"{len(producer.sent)} messages were popped in order, {again} of them again, after {kills} kills",
        f"too early {early[:5]}, lost {sorted(lost)[:5]}",
    )


if __name__ == "__main__":
    e2e.main(run)
