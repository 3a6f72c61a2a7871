#!/usr/bin/env python3
"""pops.py [KILLS]: a popped message belongs to one consumer at a time until it is acknowledged.

Without failures: a message that is not acknowledged is delivered again after its invisible time, with a higher count,
through both kinds of retry topics, and ends in the dead-letter topic; changing the invisible time delays it; pops wait
for messages; tags and expressions select; higher priorities come first; peeking takes nothing; a broker that has just
started does not assign queues twice. Under load: consumers acknowledge some messages, extend others and forget some,
while leaders are killed with -9. At the end each message must have been acknowledged, none may have been delivered
again after that or before its time, and none may be in flight.
"""

import base64
import json
import random
import struct
import sys
import threading
import time

import cluster as e2e
import configured as own
import remoting

SETTINGS = {"enablePropertyFilter": "true"}
UPDATE_CONFIG = 25
QUERY_ASSIGNMENT = 400
POP_MESSAGE = 200050
ACK_MESSAGE = 200051
PEEK_MESSAGE = 200052
CHANGE_INVISIBLE = 200053
NOTIFICATION = 200054
POLLING_INFO = 200055
BATCH_ACK = 200151
PULL_NOT_FOUND, NO_MESSAGE, POLLING_TIMEOUT = 19, 208, 210

GROUP = "e2e_pop"
QUEUES = 4
# Minimum number of messages between two kills of a leader.
MESSAGES = 300
CONSUMERS = 4
# Invisible time of popped messages. Unit: ms.
INVISIBLE = 3000
# Timeout for the last redelivery. Unit: seconds.
LATE_MAX = 20


def now_ms():
    """Returns the time of this machine, whose clock the brokers share."""
    return int(time.time() * 1000)


class Message:
    """A popped message."""

    def __init__(self, record, topic, answer):
        (queue_id,) = struct.unpack_from(">I", record, 12)
        (self.offset,) = struct.unpack_from(">Q", record, 20)
        (self.times,) = struct.unpack_from(">I", record, 72)
        (length,) = struct.unpack_from(">I", record, 84)
        place = 88 + length
        name = record[place + 1 : place + 1 + record[place]].decode()
        assert name == topic, f"{name} was sent to {topic}"
        properties = record[place + 1 + record[place] + 2 :].decode()
        self.properties = dict(entry.split("\x01", 1) for entry in properties.split("\x02") if entry)
        self.key = int(self.properties["UNIQ_KEY"], 16)
        self.popped, self.invisible = int(answer["popTime"]), int(answer["invisibleTime"])
        self.counts = answer.get("orderCountInfo")
        self.handle = self.properties.get("POP_CK") or self.handle_of(answer, queue_id)
        parts = self.handle.split(" ")
        self.queue_id = int(parts[6])
        self.topic = topic if parts[4] == "0" else f"%RETRY%{GROUP}{'_+'[int(parts[4]) - 1]}{topic}"
        assert int(parts[7]) == self.offset and int(parts[1]) == self.popped, self.handle

    def handle_of(self, answer, queue_id):
        """Builds the receipt handle from the header, as clients do."""
        start = parsed_info(answer["startOffsetInfo"])[queue_id]
        offsets = parsed_info(answer["msgOffsetInfo"])[queue_id].split(",")
        assert str(self.offset) in offsets, (self.offset, answer)
        return f"{start} {self.popped} {self.invisible} {answer['reviveQid']} 0 broker {queue_id} {self.offset}"

    def fields(self):
        """Returns the header fields that identify the message in a request."""
        return {
            "consumerGroup": GROUP,
            "topic": self.topic,
            "queueId": self.queue_id,
            "offset": self.offset,
            "extraInfo": self.handle,
        }

    def deadline(self):
        """Returns when the message becomes visible again."""
        return self.popped + self.invisible


def parsed_info(text):
    """Decodes the information about the queues of the topic itself in a header."""
    entries = [entry.split(" ") for entry in text.split(";")]
    return {int(queue): value for mark, queue, value in entries if mark == "0"}


def pop_fields(topic, **other):
    """Returns the header fields of a pop."""
    return {
        "consumerGroup": GROUP,
        "topic": topic,
        "queueId": -1,
        "maxMsgNums": 32,
        "invisibleTime": INVISIBLE,
        "pollTime": 0,
        "bornTime": now_ms(),
        "initMode": 0,
        **other,
    }


def pop(client, topic, **other):
    """Pops messages; returns an empty list if there are none."""
    header, body = client.call(POP_MESSAGE, pop_fields(topic, **other))
    if header["code"] == POLLING_TIMEOUT:
        return []
    if header["code"] != remoting.SUCCESS:
        client.next_replica()
        raise remoting.Failed(f"answer {header['code']}: {header.get('remark')}")
    found, place = [], 0
    while place < len(body):
        (size,) = struct.unpack_from(">I", body, place)
        found.append(Message(body[place : place + size], topic, header["extFields"]))
        place += size
    return found


def ack(client, message):
    """Acknowledges a message; returns the code of the answer."""
    return client.call(ACK_MESSAGE, message.fields())[0]["code"]


def ack_batch(client, topic, messages):
    """Acknowledges several messages of one pop individually in one request; returns the code of the answer."""
    acks = []
    for message in messages:
        start, popped, invisible, revive, mark, _, queue, _ = message.handle.split(" ")
        bits = 1 << (message.offset - int(start))
        data = bits.to_bytes((bits.bit_length() + 7) // 8, "little")
        acks.append(
            {
                "c": GROUP,
                "t": topic,
                "r": mark,
                "so": int(start),
                "q": int(queue),
                "rq": int(revive),
                "pt": int(popped),
                "it": int(invisible),
                "b": base64.b64encode(data).decode(),
            }
        )
    body = json.dumps({"brokerName": "broker", "acks": acks}).encode()
    return client.call(BATCH_ACK, {}, body)[0]["code"]


def change(client, message, invisible):
    """Changes the invisible time of a message; returns whether that succeeded."""
    header, _ = client.call(CHANGE_INVISIBLE, {**message.fields(), "invisibleTime": invisible})
    if header["code"] != remoting.SUCCESS:
        return False
    answer = header["extFields"]
    parts = message.handle.split(" ")
    parts[0], parts[1], parts[2] = str(message.offset), answer["popTime"], answer["invisibleTime"]
    message.handle = " ".join(parts)
    message.popped, message.invisible = int(answer["popTime"]), int(answer["invisibleTime"])
    return True


def send(client, topic, key, more="", queue_id=0):
    """Sends a message."""
    fields = remoting.send_fields(topic, f"UNIQ_KEY\x01{key:032X}\x02{more}", queueId=queue_id)
    header = client.call(remoting.SEND_MESSAGE, fields, b"popped")[0]
    if header["code"] != remoting.SUCCESS:
        client.next_replica()
        raise remoting.Failed(f"answer {header['code']}: {header.get('remark')}")


def run(checks):
    kills = int(sys.argv[1]) if len(sys.argv) > 1 else 4
    with own.running_brokers(SETTINGS) as group:
        leader = group.nodes()[group.await_leader()]["address"]
        body = json.dumps({"groupName": GROUP, "retryMaxTimes": 2, "consumeEnable": True}).encode()
        remoting.ask(leader, remoting.CREATE_GROUP, body=body)
        topics = ("again", "again2", "longer", "chosen", "ordered", "turns", "waited", "killed", "x_y", "y", "fewer")
        for topic in topics:
            remoting.create_topic(leader, topic, QUEUES)
        client = remoting.Client([leader])
        comes_again(checks, client, "again", "_")
        stays_with_its_group(checks, client)
        remoting.ask(leader, UPDATE_CONFIG, body=b"enableRetryTopicV2=true")
        comes_again(checks, client, "again2", "+")
        gets_longer(checks, client)
        is_chosen(checks, client)
        comes_by_priority(checks, client, leader)
        comes_in_order(checks, client, leader)
        comes_out_of_turn(checks, client)
        is_looked_at(checks, client)
        loses_its_queue(checks, client, leader)
        is_waited_for(checks, client, leader)
        remoting.create_group(leader, GROUP)
        keeps_its_share(checks, group)
        under_kills(checks, group, kills)


def keeps_its_share(checks, group):
    """Asks a broker for the queues of a consumer when only one of two consumers has sent it a heartbeat."""
    consumers = ("share@1", "share@2")
    connections = []

    def beat(name, consumer):
        connections.append(remoting.Connection(group.nodes()[name]["address"], 10))
        member = {"groupName": GROUP, "messageModel": "CLUSTERING", "subscriptionDataSet": []}
        body = {"clientID": consumer, "producerDataSet": [], "consumerDataSet": [member]}
        connections[-1].call(remoting.HEART_BEAT, {}, json.dumps(body).encode())

    leader = group.await_leader()
    started = next(name for name in group.all_nodes if name != leader)
    for consumer in consumers:
        beat(leader, consumer)
    group.kill(started)
    group.restart(started)
    group.await_ready()
    beat(started, consumers[0])
    asked = {"topic": "waited", "consumerGroup": GROUP, "clientId": consumers[0]}
    body = json.dumps({**asked, "strategyName": "AVG", "messageModel": "CLUSTERING"}).encode()
    _, answer = remoting.ask(group.nodes()[started]["address"], QUERY_ASSIGNMENT, body=body)
    queues = json.loads(answer)["messageQueueAssignments"]
    checks.check(len(queues) == QUEUES // 2, "a broker that has just started knows the share of a consumer", queues)
    for connection in connections:
        connection.close()


def comes_again(checks, client, topic, mark):
    """Tests a message that is never acknowledged."""
    send(client, topic, 7, "TAGS\x01a\x02")
    seen = []

    def comes():
        seen.extend(pop(client, topic, invisibleTime=500, pollTime=3000))
        return len(seen) >= 3

    e2e.await_that("a message to come three times", LATE_MAX, comes)
    pauses = [later.popped - earlier.deadline() for earlier, later in zip(seen, seen[1:])]
    first = {message.properties.get("1ST_POP_TIME") for message in seen[1:]}
    checks.check(
        [message.times for message in seen] == [0, 1, 2]
        and min(pauses) >= 0
        and seen[1].topic == f"%RETRY%{GROUP}{mark}{topic}"
        and first == {str(seen[0].popped)},
        f"a message comes again by {seen[1].topic}, {pauses} ms after its time",
        [vars(message) for message in seen],
    )
    connection = remoting.Connection(client.address())
    dead = f"%DLQ%{GROUP}"
    e2e.await_that("the dead letter", LATE_MAX, lambda: topic in dead_letters(connection, dead))
    connection.close()
    checks.check(pop(client, topic) == [], f"then it is in {dead}, and comes no more")


def dead_letters(connection, topic):
    """Returns the original topics of the messages in a dead-letter topic."""
    code, body = remoting.pull(connection, topic, 0, 0)
    entries = body.split(b"DLQ_ORIGIN_TOPIC\x01")[1:] if code == remoting.SUCCESS else []
    return {entry.split(b"\x02")[0].decode() for entry in entries}


def stays_with_its_group(checks, client):
    """Tests a retry topic whose name is also that of another combination of group and topic."""
    send(client, "x_y", 10)
    (first,) = pop(client, "x_y", invisibleTime=300)
    (again,) = pop(client, "x_y", pollTime=5000)
    assert again.topic == f"%RETRY%{GROUP}_x_y" and again.key == first.key, vars(again)
    other = pop(client, "y", consumerGroup=f"{GROUP}_x", pollTime=500)
    checks.check(other == [] and ack(client, again) == 0, "another group does not get it", [vars(one) for one in other])


def gets_longer(checks, client):
    """Changes the deadline of a message, also to exactly the one it has."""
    send(client, "longer", 8)
    (message,) = pop(client, "longer", invisibleTime=600)
    old = message.fields()
    assert change(client, message, 1200) and change(client, message, message.invisible)
    ends = message.deadline()
    # The old receipt handle is no longer valid.
    client.call(ACK_MESSAGE, old)
    found = pop(client, "longer", pollTime=5000)
    checks.check(
        len(found) == 1 and 0 <= found[0].popped - ends,
        "a message that got more time comes again after that",
        [vars(message) for message in found],
    )
    codes = ack(client, found[0]), ack(client, found[0])
    gone = change(client, found[0], 1000)
    checks.check(codes == (0, 0) and not gone, "an acknowledged message gets no more time", (codes, gone))


def is_chosen(checks, client):
    """Tests tags and expressions."""
    for key in range(40):
        send(client, "chosen", key, f"TAGS\x01{'ab'[key % 2]}\x02n\x01{key}\x02", key % QUEUES)
    tagged = []
    for _ in range(QUEUES):
        tagged += pop(client, "chosen", expType="TAG", exp="a")
    keys = sorted(message.key for message in tagged)
    checks.check(keys == list(range(0, 40, 2)), "a pop by tag gets what has it", keys)
    assert ack_batch(client, "chosen", tagged) == 0
    for key in range(40, 80):
        send(client, "chosen", key, f"n\x01{key}\x02", key % QUEUES)
    selected = []
    for _ in range(QUEUES):
        selected += pop(client, "chosen", expType="SQL92", exp="n > 49 AND n < 60")
    keys = sorted(message.key for message in selected)
    checks.check(keys == list(range(50, 60)), "a pop by expression gets what fits", keys)
    assert ack_batch(client, "chosen", selected) == 0
    time.sleep(INVISIBLE / 1000 + 0.5)
    rest = pop(client, "chosen")
    checks.check(rest == [], "messages that were acknowledged together do not come again", len(rest))


def comes_by_priority(checks, client, leader):
    """Checks that messages of higher priority come first, whenever they were sent."""
    remoting.create_topic(leader, "important", QUEUES, attributes="+message.type=PRIORITY")
    for key in range(2 * QUEUES):
        send(client, "important", key, f"_SYS_MSG_PRIORITY_\x01{key % QUEUES}\x02")
    found = []
    for _ in range(2 * QUEUES):
        found += pop(client, "important", maxMsgNums=1)
    keys = [message.key for message in found]
    expected = [key for priority in reversed(range(QUEUES)) for key in (priority, priority + QUEUES)]
    checks.check(keys == expected, "messages come by their priority", keys)
    assert all(ack(client, message) == 0 for message in found)


def comes_in_order(checks, client, leader):
    """Checks that a group that pops in order has one batch of a queue at a time."""
    for key in range(6):
        send(client, "ordered", key)
    order = {"order": "true", "maxMsgNums": 3, "invisibleTime": 1000}
    first = pop(client, "ordered", attemptId="a", **order)
    other = pop(client, "ordered", attemptId="b", **order)
    again = pop(client, "ordered", attemptId="a", **order)
    keys = [[message.key for message in found] for found in (first, other, again)]
    checks.check(
        keys == [[0, 1, 2], [], [0, 1, 2]] and first[0].handle.split(" ")[3] == "999",
        "in order, only who has a batch gets it again",
        keys,
    )
    ack(client, again[0])
    late = pop(client, "ordered", attemptId="b", pollTime=5000, **order)
    checks.check(
        [message.key for message in late] == [1, 2]
        and late[0].popped >= again[0].deadline()
        and late[0].counts == "0 qo0%1 1;0 0 0",
        f"it comes again from the first message that was not acknowledged, {late[0].popped - again[0].deadline()} ms late",
        (vars(late[0]), [message.key for message in late]),
    )
    ack(client, late[0])
    late = pop(client, "ordered", attemptId="c", pollTime=5000, **order)
    charged = [(message.key, message.counts) for message in late]
    checks.check(charged == [(2, "0 qo0%2 1;0 0 1")], "the rest is charged only once it is first", charged)
    rest = []
    waiting = threading.Thread(
        target=lambda: rest.extend(pop(remoting.Client([leader]), "ordered", pollTime=3000, **order))
    )
    waiting.start()
    time.sleep(0.1)
    begin = now_ms()
    assert ack_batch(client, "ordered", late) == 0
    waiting.join()
    checks.check(
        [message.key for message in rest] == [3, 4, 5] and rest[0].popped < late[0].deadline(),
        f"the next ones come {rest[0].popped - begin} ms after the last is acknowledged",
        [message.key for message in rest],
    )


def comes_out_of_turn(checks, client):
    """Pops in order and acknowledges a message before an earlier one."""
    for key in range(3):
        send(client, "turns", key)
    order = {"order": "true", "invisibleTime": 500, "pollTime": 3000}
    first = pop(client, "turns", **order)
    assert ack(client, first[1]) == 0
    again = pop(client, "turns", **order)
    keys = [[message.key for message in found] for found in (first, again)]
    checks.check(keys == [[0, 1, 2], [0, 1, 2]], "what was acknowledged out of turn comes again, in order", keys)
    assert ack_batch(client, "turns", again) == 0


def is_looked_at(checks, client):
    """Checks that peeking at the next messages takes none."""
    queue = {"consumerGroup": GROUP, "topic": "fewer", "queueId": -1, "maxMsgNums": 1}
    empty = client.call(PEEK_MESSAGE, queue)[0]
    for key in (1, 2):
        send(client, "fewer", key, queue_id=QUEUES - 1)
    looks = [client.call(PEEK_MESSAGE, queue) for _ in range(2)]
    found = [(header["code"], header["extFields"]["restNum"], f"{1:032X}".encode() in body) for header, body in looks]
    checks.check(
        empty["code"] == PULL_NOT_FOUND and found == [(remoting.SUCCESS, "2", True)] * 2,
        "a look shows the next message twice",
        (empty, found),
    )


def loses_its_queue(checks, client, leader):
    """Reduces the queues of a topic while a consumer holds messages of the last one."""
    found = pop(client, "fewer", invisibleTime=1000)
    remoting.create_topic(leader, "fewer", 1)
    codes = ack(client, found[0]), ack_batch(client, "fewer", found[1:])
    time.sleep(1.5)
    rest = pop(client, "fewer")
    checks.check(
        len(found) == 2 and codes == (0, 0) and rest == [],
        "messages of a queue that is gone can be acknowledged",
        (len(found), codes, [vars(message) for message in rest]),
    )


def is_waited_for(checks, client, leader):
    """Tests long polling."""
    waiting = remoting.Client([leader])
    found, times = [], []

    def wait():
        found.extend(pop(waiting, "waited", pollTime=3000))
        times.append(time.monotonic())

    thread = threading.Thread(target=wait)
    thread.start()
    queue = {"consumerGroup": GROUP, "topic": "waited", "queueId": -1}

    def parked():
        return int(client.call(POLLING_INFO, queue)[0]["extFields"]["pollingNum"])

    e2e.await_that("the pop to wait", 3, lambda: parked() == 1)
    notification = {**queue, "pollTime": 0, "bornTime": now_ms()}
    before = client.call(NOTIFICATION, notification)[0]["extFields"]["hasMsg"]
    send(client, "waited", 9)
    sent = time.monotonic()
    thread.join()
    checks.check(
        [message.key for message in found] == [9] and before == "false" and parked() == 0,
        f"a pop that waits gets a message {1000 * (times[0] - sent):.0f} ms after its acknowledgement",
        (found, before),
    )
    ack(client, found[0])
    begin = time.monotonic()
    empty = pop(client, "waited", pollTime=500)
    took = time.monotonic() - begin
    checks.check(empty == [] and took > 0.4, "it is answered when its time is up", took)
    checks.speed(took < 2.5, "a pop that waits for 0.5 s is answered within 2.5 s", took)


class Producer(threading.Thread):
    """Sends messages to any broker that accepts them."""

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
                send(self.client, "killed", key, queue_id=key % QUEUES)
                self.sent.append(key)
            except (OSError, remoting.Failed, ValueError):
                self.unknown.add(key)
            self.stopping.wait(0.002)


class Consumer(threading.Thread):
    """Pops messages and acknowledges most of them."""

    def __init__(self, group, seed):
        super().__init__(daemon=True)
        self.client = remoting.Client(group.addresses())
        self.random = random.Random(seed)
        # (key, time of the pop, earliest deadline) of each delivery, and (key, time) of each valid acknowledgement.
        self.deliveries, self.acked = [], []
        # Keys whose acknowledgement may have been late or lost.
        self.perhaps = set()
        self.stopping = threading.Event()

    def run(self):
        while not self.stopping.is_set():
            try:
                most = self.random.choice((1, 8, 32))
                found = pop(self.client, "killed", maxMsgNums=most, pollTime=1000)
            except (OSError, remoting.Failed, ValueError):
                self.stopping.wait(0.02)
                continue
            for message in found:
                self.consume(message)

    def consume(self, message):
        """Acknowledges, extends or forgets a message at random."""
        popped, deadline = message.popped, message.deadline()
        choice = self.random.random()
        try:
            if choice > 0.95:
                if not change(self.client, message, INVISIBLE):
                    # It may have been carried out, and an acknowledgement with the old receipt would do nothing.
                    raise remoting.Failed("the change was not confirmed")
                deadline = message.deadline()
            if choice > 0.1:
                is_heard, at = ack(self.client, message) == 0, now_ms()
                if is_heard and at < deadline:
                    self.acked.append((message.key, at))
                else:
                    self.perhaps.add(message.key)
        except (OSError, remoting.Failed, ValueError):
            self.perhaps.add(message.key)
        self.deliveries.append((message.key, popped, deadline))


def under_kills(checks, group, kills):
    """Kills leaders while messages are in flight."""
    producer = Producer(group)
    consumers = [Consumer(group, seed) for seed in range(CONSUMERS)]
    for thread in [producer, *consumers]:
        thread.start()
    for _ in range(kills):
        seen = len(producer.sent)
        e2e.await_that("messages", 60, lambda: len(producer.sent) > seen + MESSAGES)
        leader = group.await_leader()
        group.kill(leader)
        group.await_leader(besides=(leader,))
        group.restart(leader)
    producer.stopping.set()
    producer.join(20)

    def acked():
        sure = {key for consumer in consumers for key, _ in list(consumer.acked)}
        return sure.union(*(consumer.perhaps.copy() for consumer in consumers))

    e2e.await_that("all to be acknowledged", 60, lambda: set(producer.sent) <= acked())
    e2e.await_that("nothing on its way", 30, lambda: on_their_way(group) == {0})
    for consumer in consumers:
        consumer.stopping.set()
    for consumer in consumers:
        consumer.join(20)
    group.await_all_equal()
    judge(checks, producer, consumers, kills)
    address = group.nodes()[group.await_leader()]["address"]
    lags = []
    # Which retry topics exist depends on who has led, because the setting was changed at one broker only.
    retries = [f"%RETRY%{GROUP}{sign}killed" for sign in "_+"]
    for topic, queues in (("killed", QUEUES), *((topic, 1) for topic in retries)):
        for queue_id in range(queues):
            end = remoting.queue_bounds(address, topic, queue_id)[1]
            if end > 0:
                lags.append(end - remoting.committed_offset(address, GROUP, topic, queue_id))
    checks.check(set(lags) == {0}, "tools show no lag", lags)
    checks.check(not group.deaths, "no broker has ended by itself", group.deaths)


def judge(checks, producer, consumers, kills):
    """Checks what the consumers recorded."""
    acked = {}
    for consumer in consumers:
        for key, at in consumer.acked:
            acked[key] = min(at, acked.get(key, at))
    deliveries = {}
    for consumer in consumers:
        for key, popped, deadline in consumer.deliveries:
            deliveries.setdefault(key, []).append((popped, deadline))
    early, late = [], []
    for key, seen in deliveries.items():
        seen.sort()
        early += [key for (_, deadline), (popped, _) in zip(seen, seen[1:]) if popped < deadline]
        late += [key for popped, _ in seen if popped > acked.get(key, popped)]
    perhaps = set().union(*(consumer.perhaps for consumer in consumers))
    missing = set(producer.sent) - set(acked) - perhaps
    strangers = set(deliveries) - set(producer.sent) - producer.unknown
    count = sum(map(len, deliveries.values()))
    checks.check(
        not early and not late and not missing and not strangers,
        f"{len(producer.sent)} messages are acknowledged after {count} deliveries and {kills} kills; none "
        "came before its time or after its acknowledgement",
        f"early {early[:5]}, after their acknowledgement {late[:5]}, missing {sorted(missing)[:5]}, "
        f"never sent {sorted(strangers)[:5]}",
    )


def on_their_way(group):
    """Returns the numbers of messages in flight that the nodes report."""
    return {int(group.metric(name, "raftmq_pops_in_flight")) for name in group.all_nodes}


if __name__ == "__main__":
    e2e.main(run)
