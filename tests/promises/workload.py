"""Stores every kind of message and state. The body of a message is the name of its kind."""

import contextlib
import enum
import functools
import json
import re
import signal
import struct
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

import cluster as e2e
import messaging
import remoting
from delivery import decode
from promises.deployment import BROKERS, ENCRYPTED, FIRST_RUN, GROUPS, PREPARATION, SECOND_RUN, Deployment, request
from support.admin import generated_modules

# The workload runs twice, with a topic and a consumer group of each name. The state of the first run is read from
# checkpoints, and that of the second one from the log.
RUNS = ["checkpointed", "logged"]
# Each run must end before the clock of the next start.
RUN_SECONDS_MAX = 29
# A change of the leader would fail a step.
CALM = "raftElectionTimeoutMinMs=2000 raftElectionTimeoutMaxMs=2500"
HOUR_MS = 3_600_000
COMPRESSED, PREPARED, COMMIT, ROLL_BACK = 1, 4, 8, 12
# The version of the stored subscriptions, and the offset that only the slave knows.
SUBSCRIPTION_VERSION = 1767268800000
HELD_OFFSET = 2
QUOTA = "quotaSendMessagesPerUser=1000000"
# The newest feature level that the workload uses.
LEVEL = 21
# For each kind of pending move, the offset at which its consumer group must continue. The queue ends at `MOVED_END`.
MOVES = {"reset": 1, "offline": 1, "started": 2, "recreated": 0}
MOVED_END = 3
# How many messages each consumer group has lost. "stopped" is still before the gap, and "resumed" has read on.
LOSSES = {"stopped": 3, "resumed": 2}
PULL_NOT_FOUND, PULL_OFFSET_MOVED = 19, 21
# Flags of a pull.
WITH_COMMIT, WITH_EXPRESSION = 1, 4

admin_pb, admin_services = generated_modules()


class Code(enum.IntEnum):
    UPDATE_CONFIG = 25
    SEND_BACK = 36
    END_TRANSACTION = 37
    LOCK = 41
    UNLOCK = 42
    DELAY_OFFSETS = 45
    GROUPS = 201
    RECALL = 370
    REQUEST_MODES = 402
    POP = 200050
    ACK = 200051
    CHANGE_INVISIBLE = 200053
    LITE_PARENT = 200075
    LITE_TOPIC = 200076
    LITE_CLIENT = 200077
    LITE_GROUP = 200078
    DESCRIBE_FILTERS = 21122


class Client:
    """Talks to the leader of a broker name about the topics and consumer groups of one run."""

    def __init__(self, deployment: Deployment, group: str, run: str) -> None:
        self.deployment = deployment
        self.group = group
        self.name = f"{group}_{run}"
        self.lite = f"{self.name}_lite"
        # Without "_", so that `contents` leaves it out: its offset changes after a start.
        self.held = f"held-{run}"

    def ask(self, code: int, body: bytes = b"", **fields: object) -> tuple[dict[str, str], bytes]:
        fields = {"topic": self.name, "consumerGroup": self.name, "producerGroup": self.name, **fields}
        header, answer = remoting.ask(self.deployment.leader(self.group), code, fields, body, e2e.LEADER_TIMEOUT)
        return header.get("extFields", {}), answer

    def run(self, command: str) -> None:
        self.deployment.run(f"{command} --broker {self.group}")

    def bodies(self, topic: str = "") -> list[str]:
        return sorted(message["body"] or "" for message in self.deployment.lines(f"consume {topic or self.name}"))

    def properties(self, kind: str, more: dict[str, object]) -> str:
        key = f"{zlib.crc32(f'{self.name} {kind}'.encode()):032X}"
        return "".join(f"{name}\x01{value}\x02" for name, value in {"UNIQ_KEY": key, **more}.items())

    def send(self, kind: str, more: dict[str, object] | None = None, body: bytes = b"", **other: Any) -> dict[str, str]:
        fields = remoting.send_fields(self.name, self.properties(kind, more or {}), bornTimestamp=1767268800000)
        return self.ask(remoting.SEND_MESSAGE, body or kind.encode(), **{**fields, **other})[0]

    def end_transaction(self, queue_offset: object, log_offset: object, outcome: int) -> None:
        self.ask(
            Code.END_TRANSACTION,
            tranStateTableOffset=queue_offset,
            commitLogOffset=log_offset,
            commitOrRollback=outcome,
        )

    def lock(self, code: Code, client: str, queues: list[int]) -> bytes:
        wanted = [{"topic": self.name, "brokerName": self.group, "queueId": queue} for queue in queues]
        return self.ask(code, json.dumps({"consumerGroup": self.name, "clientId": client, "mqSet": wanted}).encode())[1]

    def pop(self, queue: int, invisible_ms: int, order: str = "false", **other: Any) -> tuple[dict[str, str], bytes]:
        fields: dict[str, Any] = {"maxMsgNums": 32, "pollTime": 0, "bornTime": int(time.time() * 1000), "initMode": 0}
        return self.ask(Code.POP, queueId=queue, invisibleTime=invisible_ms, order=order, **fields, **other)

    def pair(self, kind: str) -> dict[str, Any]:
        """Returns the fields for the consumer group and the topic that are both named after a kind."""
        return {"consumerGroup": f"{self.name}_{kind}", "topic": f"{self.name}_{kind}"}

    def ack_in_order(self, popped: dict[str, str], offset: int) -> None:
        """Acknowledges a message of the topic "failing"."""
        receipt = f"0 {popped['popTime']} {popped['invisibleTime']} {popped['reviveQid']} 0 {self.group} 0 {offset}"
        self.ask(Code.ACK, queueId=0, offset=offset, extraInfo=receipt, **self.pair("failing"))

    def pull(self, group: str, topic: str, offset: int) -> tuple[int, int]:
        """Pulls from queue 0 and commits, as a running consumer does. Returns the code and the next offset."""
        fields = {"consumerGroup": group, "topic": topic, "queueId": 0, "queueOffset": offset, "commitOffset": offset}
        fields |= {"maxMsgNums": 32, "sysFlag": WITH_COMMIT | WITH_EXPRESSION, "subscription": "*"}
        with remoting.Connection(self.deployment.leader(self.group), e2e.LEADER_TIMEOUT) as connection:
            header, _ = connection.call(remoting.PULL_MESSAGE, fields)
        assert "nextBeginOffset" in header.get("extFields", {}), header
        return header["code"], int(header["extFields"]["nextBeginOffset"])

    def commit(self, group: str, topic: str, offset: int, queue: int = 0) -> None:
        self.ask(remoting.UPDATE_CONSUMER_OFFSET, consumerGroup=group, topic=topic, queueId=queue, commitOffset=offset)

    def mover(self, kind: str) -> tuple[str, str]:
        """Returns the consumer group and the topic of a kind of move."""
        return f"{self.name}_{kind}", f"{self.name}_{'recreated' if kind == 'recreated' else 'moved'}"

    def losses(self) -> dict[str, int]:
        """Returns the counts that the leader exports, by the keys of `LOSSES`."""
        text = request(self.deployment.leading(self.group).http, "/metrics")[1]
        series = rf'^raftmq_group_lost_messages_total{{.*group="{self.name}_(\w+)".*}} (\d+)$'
        return {kind: int(count) for kind, count in re.findall(series, text, re.MULTILINE)}

    def pulled(self, kind: str, topic: str) -> list[bytes]:
        """Returns the bodies that a consumer group gets from the start of queue 0. It commits nothing."""
        fields = {"queueOffset": 0, "maxMsgNums": 32, "sysFlag": WITH_EXPRESSION, "subscription": "*"}
        fields |= {"consumerGroup": f"{self.name}_{kind}", "topic": f"{self.name}_{topic}", "queueId": 0}
        return [message.body for message in decode(self.ask(remoting.PULL_MESSAGE, b"", **fields)[1])]

    def filters(self) -> Any:
        """Returns what the leader knows of the group whose members had different filters."""
        return json.loads(self.ask(Code.DESCRIBE_FILTERS, group=f"{self.name}_differing")[1])

    def await_topic(self, topic: str) -> None:
        e2e.await_that(topic, e2e.LEADER_TIMEOUT, lambda: self.deployment.registered(topic))

    def admin(self, method: str, **fields: object) -> Any:
        """Makes a call of the admin service. Unlike the other protocols, it passes nothing on to a new leader."""

        def answers() -> list[Any]:
            address, request = self.deployment.leading(self.group).http, getattr(admin_pb, f"{method}Request")(**fields)
            with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
                try:
                    return [getattr(admin_services.AdminStub(channel), method)(request, timeout=e2e.LEADER_TIMEOUT)]
                except grpc.RpcError as error:
                    if "not the leader" not in error.details():
                        raise
                    return []

        return e2e.await_that("a leader", e2e.LEADER_TIMEOUT, answers)[0]

    @contextlib.contextmanager
    def subscriber(self, client_id: str) -> Iterator[Any]:
        """Yields a gRPC client that has the route of the parent of the lite topics."""
        with messaging.Client(self.deployment.leading(self.group).grpc, client_id=client_id) as client:
            e2e.await_that("a route", e2e.LEADER_TIMEOUT, lambda: messaging.code(client.route(self.lite)) == "OK")
            yield client

    def lite_count(self, parent: str) -> int:
        return int(json.loads(self.ask(Code.LITE_PARENT, topic=parent)[1])["liteTopicCount"])


def log_offset(sent: dict[str, str]) -> int:
    return int(remoting.read_id(sent["msgId"])[1])


def store_metadata(client: Client) -> None:
    name = client.name
    for each in (name, f"{name}_deleted"):
        client.run(f"topic create {each} --queues 2 --type mixed")
        client.await_topic(each)
        client.deployment.run(f"group create {each} --retries 3")
        client.deployment.run(f"group mode {each} {each} pop")
    client.run(f"topic update {name} --queues 4")
    client.deployment.run(f"group update {name} --retries 5")
    client.send("deleted", topic=f"{name}_deleted")
    client.deployment.run(f"group delete {name}_deleted --yes")
    client.deployment.run(f"topic delete {name}_deleted --yes")
    client.lock(Code.LOCK, "holder", [0, 1])
    client.lock(Code.UNLOCK, "holder", [1])
    client.deployment.run(f"cluster kv put promises {name} kept")


def store_messages(client: Client) -> None:
    client.send("plain", {"TAGS": "tag", "KEYS": "first second", "colour": "grün"}, flag=7)
    client.send("binary", body=bytes(range(256)))
    client.send("compressed", body=zlib.compress(b"compressed"), sysFlag=COMPRESSED)
    batch = b""
    for kind in ("batch 1", "batch 2"):
        body, properties = kind.encode(), client.properties(kind, {}).encode()
        batch += struct.pack(">5I", 22 + len(body) + len(properties), 0, 0, 0, len(body))
        batch += body + struct.pack(">H", len(properties)) + properties
    client.send("batch", body=batch, batch="true")
    for kind, level in (("retry delivered", 1), ("retry waiting", 18), ("dead letter", -1)):
        client.ask(Code.SEND_BACK, group=client.name, offset=log_offset(client.send(kind)), delayLevel=level)
    client.ask(remoting.UPDATE_CONSUMER_OFFSET, queueId=0, commitOffset=3)


def store_timers(client: Client) -> None:
    client.send("delay delivered", {"DELAY": 1})
    client.send("delay waiting", {"DELAY": 18})
    client.send("timer delivered", {"TIMER_DELAY_MS": 500})
    client.send("timer waiting", {"TIMER_DELAY_MS": 2 * HOUR_MS})
    client.ask(Code.RECALL, recallHandle=client.send("timer recalled", {"TIMER_DELAY_MS": HOUR_MS})["recallHandle"])
    delivered = {"delay delivered", "timer delivered"}
    e2e.await_that("due messages", e2e.LEADER_TIMEOUT, lambda: delivered <= set(client.bodies()))


def store_transactions(client: Client) -> None:
    def prepare(kind: str) -> dict[str, str]:
        return client.send(kind, {"TRAN_MSG": "true", "PGROUP": client.name}, sysFlag=PREPARED)

    for kind, outcome in (("transaction committed", COMMIT), ("transaction rolled back", ROLL_BACK)):
        half = prepare(kind)
        client.end_transaction(half["queueOffset"], log_offset(half), outcome)
    prepare("transaction open")

    def given_up() -> int:
        return int(client.ask(remoting.GET_MAX_OFFSET, topic="TRANS_CHECK_MAX_TIME_TOPIC", queueId=0)[0]["offset"])

    before = given_up()
    client.ask(Code.UPDATE_CONFIG, b"transactionCheckMax=1")
    soon: dict[str, object] = {"TRAN_MSG": "true", "PGROUP": client.name, "CHECK_IMMUNITY_TIME_IN_SECONDS": 1}
    client.send("transaction given up", soon, sysFlag=PREPARED)
    # Only a check that a producer gets counts. This one does not answer.
    with remoting.Connection(client.deployment.leader(client.group), e2e.LEADER_TIMEOUT) as producer:
        beat = {"clientID": "silent", "producerDataSet": [{"groupName": client.name}], "consumerDataSet": []}
        producer.call(remoting.HEART_BEAT, {}, json.dumps(beat).encode())
        e2e.await_that("a transaction to be given up", e2e.LEADER_TIMEOUT, lambda: given_up() > before)


def store_pops(client: Client) -> None:
    # The broker would copy the retries of a group that only pops to its pop retry topic.
    client.ask(remoting.QUERY_CONSUMER_OFFSET, topic=f"%RETRY%{client.name}", queueId=0)
    for kind in ("pop acknowledged", "pop invisible", "pop retried"):
        client.send(kind, queueId=1)
    client.send("pop ordered", queueId=2)
    client.pop(2, HOUR_MS, order="true")
    popped, _ = client.pop(1, HOUR_MS)
    handle = f"0 {popped['popTime']} {HOUR_MS} {popped['reviveQid']} 0 {client.group} 1"
    client.ask(Code.ACK, queueId=1, offset=0, extraInfo=f"{handle} 0")
    client.ask(Code.CHANGE_INVISIBLE, queueId=1, offset=2, extraInfo=f"{handle} 2", invisibleTime=100)
    client.await_topic(f"%RETRY%{client.name}_{client.name}")


def heartbeat(client_id: str, group: str, topic: str, tags: str) -> bytes:
    wanted = {"topic": topic, "subString": tags, "expressionType": "TAG", "subVersion": SUBSCRIPTION_VERSION}
    consumer = {"groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING"}
    consumer["consumeFromWhere"] = "CONSUME_FROM_FIRST_OFFSET"
    body = {"clientID": client_id, "consumerDataSet": [{**consumer, "subscriptionDataSet": [wanted]}]}
    return json.dumps(body).encode()


def store_subscription(client: Client) -> None:
    group = f"{client.name}_filtered"
    client.deployment.run(f"group create {group}")
    client.ask(remoting.HEART_BEAT, heartbeat("filtering", group, client.name, "tag"))


def store_users(client: Client) -> None:
    name = client.name
    policies = [
        {"resource": f"Topic:{name}*", "actions": ["Pub", "Get"], "source_ips": ["127.0.0.0/8", "2001:db8::1"]},
        {"resource": f"Topic:{name}_lite", "actions": ["Pub"], "deny": True},
        {"resource": f"Group:{name}", "actions": ["Sub"]},
        {"resource": "Cluster:*", "actions": ["List"], "is_default": True},
    ]
    users: dict[str, dict[str, object]] = {
        "user": {"old_secret": "old-secret", "owner": "operator", "policies": policies},
        "super": {"super_user": True},
        "disabled": {"super_user": True, "disabled": True},
        "deleted": {"super_user": True},
    }
    for kind, fields in users.items():
        client.admin("PutUser", user={"name": f"{name}_{kind}", "secret": f"secret-of-{kind}", **fields})
    client.admin("DeleteUser", name=f"{name}_deleted")


def store_lite_topics(client: Client) -> None:
    """The client "first" has the lite topic "kept", and has lost "taken" to the client "second"."""
    name = client.lite
    client.run(f"topic create {name} --queues 2 --type lite")
    attributes = f"--attribute lite.bind.topic={name} --attribute lite.sub.model=Exclusive"
    client.deployment.run(f"group create {name} --orderly true {attributes}")

    def sync(subscriber: Any, action: str, *lite_topics: str) -> None:
        both = {"topic": messaging.named(name), "group": messaging.named(name)}
        messaging.ok(subscriber.call("SyncLiteSubscription", action=action, lite_topic_set=lite_topics, **both))

    def receive(subscriber: Any) -> Any:
        hour = messaging.seconds(HOUR_MS / 1000)
        (message,) = subscriber.receive(name, name, batch_size=1, invisible_duration=hour).messages
        return message

    with client.subscriber("first") as first, client.subscriber("second") as second:
        sync(first, "PARTIAL_ADD", "kept", "taken", "left")
        sync(first, "PARTIAL_REMOVE", "left")
        sync(second, "PARTIAL_ADD", "taken")
        for kind in ("kept acknowledged", "kept invisible", "kept waiting", "taken waiting", "left waiting"):
            message = messaging.message(name, kind.encode(), {"colour": "grün"}, lite_topic=kind.split()[0], tag="tag")
            messaging.ok(first.send(message))
        messaging.ok(first.ack(name, receive(first)))
        receive(first)


def store_kept_messages(client: Client) -> None:
    """Comes before the purge, which copies these messages into packs."""
    topic = f"{client.name}_kept"
    client.run(f"topic create {topic} --queues 1 --attribute retention.time=forever")
    for kind in ("kept 1", "kept 2"):
        client.send(kind, {"KEYS": "kept"}, topic=topic)


def store_dedup_key(client: Client) -> None:
    client.run(f"topic create {client.name}_once --queues 1 --attribute dedup.window=86400")
    client.send("before the key", topic=f"{client.name}_once")
    send_once(client)


def send_once(client: Client, topic: str = "once") -> int:
    """Returns the queue offset of the message with a deduplication key."""
    return int(client.send("once", {"DEDUP_KEY": "only"}, topic=f"{client.name}_{topic}")["queueOffset"])


def store_units(client: Client) -> None:
    """Sets durations with units."""
    client.run(f"topic create {client.name}_units --queues 1 --attribute dedup.window=1d --attribute resize.wait=2m")
    send_once(client, "units")


def prepare_readers(client: Client) -> None:
    """Creates the topics and consumer groups of `store_moves`, `store_losses` and `store_receipts`."""
    for topic in ("moved", "recreated", "purged", "skipped", "failing"):
        client.run(f"topic create {client.name}_{topic} --queues 2")
    for group in (*MOVES, "followed", "left", *LOSSES, "skipped", "failing"):
        client.deployment.run(f"group create {client.name}_{group}")
    # A young queue needs no move, because every group begins it at its first message.
    client.send("old", topic=f"{client.name}_moved")


def store_moves(client: Client) -> None:
    """Leaves each kind of move pending. The group "followed" has ended its move, and "left" has left the topic."""
    started, topic = client.mover("started")

    def send(topic: str, count: int) -> None:
        for _ in range(count):
            client.send("moved", topic=topic)

    @contextlib.contextmanager
    def member(group: str) -> Iterator[None]:
        with remoting.Connection(client.deployment.leader(client.group), e2e.LEADER_TIMEOUT) as connection:
            connection.call(remoting.HEART_BEAT, {}, heartbeat("moving", group, topic, "*"))
            yield

    def reset(kind: str) -> None:
        client.commit(*client.mover(kind), MOVED_END)
        client.run(f"group reset {client.name}_{kind} {topic} --to-offset 1 --queue 0 --yes")

    # A group that has begun in queue 1 is owed what comes to queue 0 afterwards.
    send(topic, 1)
    client.commit(started, topic, 0, queue=1)
    send(topic, 1)
    with member(started), contextlib.suppress(remoting.Failed):
        client.ask(remoting.QUERY_CONSUMER_OFFSET, consumerGroup=started, topic=topic, queueId=0)
    with member(f"{client.name}_reset"):
        reset("reset")
    reset("offline")
    reset("followed")
    client.pull(*client.mover("followed"), 1)
    client.commit(*client.mover("left"), 1)
    client.deployment.run(f"group delete-offsets {client.name}_left {topic} --yes")

    group, recreated = client.mover("recreated")
    send(recreated, MOVED_END)
    client.commit(group, recreated, MOVED_END)
    client.deployment.run(f"topic delete {recreated} --yes")
    client.run(f"topic create {recreated} --queues 2")
    send(recreated, MOVED_END)
    for kind, target in MOVES.items():
        assert client.pull(*client.mover(kind), MOVED_END) == (PULL_OFFSET_MOVED, target), kind


def store_losses(client: Client) -> None:
    topic, end = f"{client.name}_purged", max(LOSSES.values())
    for _ in range(end):
        client.send("purged", topic=topic)
    for kind, count in LOSSES.items():
        client.commit(f"{client.name}_{kind}", topic, end - count)
    client.run(f"topic purge {topic} --yes")
    client.send("after the purge", topic=topic)
    e2e.await_that("the losses to be counted", e2e.LEADER_TIMEOUT, lambda: client.losses() == LOSSES)
    client.commit(f"{client.name}_resumed", topic, end + 1)


def store_receipts(client: Client) -> None:
    """Skips a popped message by a reset. Leaves a FIFO batch of which the first message is being repeated, and of which
    the second, of another message group, is finished."""
    skipped, failing = client.pair("skipped"), client.pair("failing")
    client.send("popped and skipped", topic=skipped["topic"])
    assert b"popped and skipped" in client.pop(0, HOUR_MS, **skipped)[1]
    client.run(f"group reset {skipped['consumerGroup']} {skipped['topic']} --to latest --yes")
    client.send("after the skip", topic=skipped["topic"])

    for kind, key in (("fifo first", "a"), ("fifo independent", "b"), ("fifo behind", "a")):
        client.send(kind, {"__SHARDINGKEY": key}, topic=failing["topic"])
    popped, _ = client.pop(0, 1000, "true", attemptId="first", **failing)
    client.ack_in_order(popped, 1)

    def repeated() -> bytes:
        with contextlib.suppress(remoting.Failed):
            return client.pop(0, HOUR_MS, "true", attemptId="second", **failing)[1]
        return b""

    assert b"fifo first" in e2e.await_that("the repeat", e2e.LEADER_TIMEOUT, repeated)


def prepare_releases(client: Client) -> None:
    """Creates the topics and consumer groups of `store_skips` and `store_lane`."""
    for kind in ("differing", "base"):
        client.run(f"topic create {client.name}_{kind} --queues 1")
        client.deployment.run(f"group create {client.name}_{kind} --attribute expiry=never")


def store_skips(client: Client) -> None:
    """One member passes a message that only the other subscribes to."""
    name, leader = f"{client.name}_differing", client.deployment.leader(client.group)
    with (
        remoting.Connection(leader, e2e.LEADER_TIMEOUT) as old,
        remoting.Connection(leader, e2e.LEADER_TIMEOUT) as new,
    ):
        old.call(remoting.HEART_BEAT, {}, heartbeat("old", name, name, "A"))
        new.call(remoting.HEART_BEAT, {}, heartbeat("new", name, name, "A || B"))
        for tag in "ABA":
            client.send(f"tagged {tag}", {"TAGS": tag}, topic=name)
        fields = {"queueId": 0, "queueOffset": 0, "maxMsgNums": 32, "sysFlag": 0, "subVersion": 0}

        def is_counted() -> bool:
            old.call(remoting.PULL_MESSAGE, client.pair("differing") | fields)
            return bool(client.filters()["skipped"])

        e2e.await_that("the skip to be counted", e2e.LEADER_TIMEOUT, is_counted)
    client.commit(name, name, 3)


def store_lane(client: Client) -> None:
    """Leaves an open lane. A marked message from before its opening belongs to the base."""
    base = f"{client.name}_base"
    client.commit(base, base, 0)
    client.send("marked before the lane", {"env": "gray"}, topic=base)
    client.deployment.run(f"lane open {base} {client.name}_lane --mark env=gray")
    client.send("marked", {"env": "gray"}, topic=base)
    client.send("not marked", topic=base)


def store_redrive(client: Client) -> None:
    """Leaves two dead letters, of which the first was redriven."""
    name = f"{client.name}_redriven"
    client.run(f"topic create {name} --queues 1")
    client.deployment.run(f"group create {name}")

    def bury(kind: str) -> None:
        client.ask(Code.SEND_BACK, group=name, offset=log_offset(client.send(kind, topic=name)), delayLevel=-1)

    bury("redriven")
    client.await_topic(f"%DLQ%{name}")
    client.deployment.run(f"group redrive {name} --yes")
    bury("not redriven")


def store_catalog(client: Client) -> None:
    """Adds what only a catalog has: a quota, and the layout of an ordered topic under both broker names."""
    client.deployment.run(f"cluster quota {QUOTA}")
    client.deployment.run(f"topic create {client.name}_ordered --queues 2 --type fifo")


def prepare_expiry(client: Client) -> None:
    parent = f"{client.name}_expired"
    client.run(f"topic create {parent} --queues 1 --type lite --attribute lite.topic.expiration=1")
    client.send("lite expired", {"__LITE_TOPIC": "expired"}, topic=parent)
    assert client.lite_count(parent) == 1


def store_expiry(client: Client) -> None:
    """Ends with a long lifetime, so that a broker that missed the expiry would not repeat it."""
    parent = f"{client.name}_expired"
    e2e.await_that("a lite topic to expire", 60 + e2e.LEADER_TIMEOUT, lambda: client.lite_count(parent) == 0)
    client.run(f"topic update {parent} --attribute lite.topic.expiration=10000")


def store_epoch(client: Client) -> None:
    """Only a master keeps the epochs of offsets. A reset begins a new one."""
    if client.group == "pair":
        client.run(f"topic create {client.held} --queues 1")
        client.await_topic(client.held)
        client.deployment.run(f"group create {client.held}")
        for _ in range(HELD_OFFSET + 1):
            client.send("held", topic=client.held)
        remoting.commit_offset(client.deployment.leader("pair"), client.held, client.held, 0, 1)
        client.deployment.run(f"group reset {client.held} {client.held} --to earliest --yes")
        # Until a consumer has followed the reset, the slave drops other offsets.
        client.pull(client.held, client.held, 0)


def hold_offsets(deployment: Deployment) -> None:
    """Leaves the slave with offsets that its master lacks. They count only in the epoch of their commit."""
    master, slave = deployment.members("pair")
    deployment.processes[master.name].kill()
    names = [Client(deployment, "pair", run).held for run in RUNS]
    file = deployment.folder / "data" / slave.name / "held-offsets"

    def is_held() -> bool:
        with contextlib.suppress(OSError, remoting.Failed):
            for name in names:
                remoting.commit_offset(slave.address, name, name, 0, HELD_OFFSET)
        return file.exists() and all(name.encode() in file.read_bytes() for name in names)

    e2e.await_that("the slave to hold offsets", e2e.CATCH_UP_TIMEOUT, is_held)


def store_backup(client: Client) -> None:
    """When this returns, the archive has everything."""
    client.deployment.run(f"backup create {client.name} --address {client.deployment.leading(client.group).http}")


def fill_segments(client: Client) -> None:
    """Brokers write a checkpoint at the end of each segment."""
    for number in range(3):
        client.send(f"large {number}", body=b"large " * 100_000)


def purge_segments(client: Client) -> None:
    def purge(address: str) -> bool:
        remoting.ask(address, remoting.DELETE_EXPIRED_COMMITLOG)
        return bool(remoting.queue_bounds(address, client.name, 0)[0])

    for address in client.deployment.registered(client.group).values():
        remoting.ask(address, Code.UPDATE_CONFIG, body=b"fileReservedTime=0")
        e2e.await_that("a purge", e2e.CATCH_UP_TIMEOUT, functools.partial(purge, address))


def store_everything(deployment: Deployment) -> None:
    """Leaves logs whose beginning was purged, of servers that were killed, and their archive.

    The second run is archived with encryption, and the rest without: its large messages must remain compressible.
    """

    def statuses(field: str) -> list[int]:
        return [json.loads(request(broker.http, "/status")[1])[field] for broker in BROKERS]

    def store(run: str, *strands: list[Callable[[Client], object]]) -> None:
        """Takes the steps of each strand in order. Strands and broker names run side by side, as they mostly wait."""

        def take(group: str, steps: list[Callable[[Client], object]]) -> None:
            for step in steps:
                step(Client(deployment, group, run))

        with ThreadPoolExecutor(len(GROUPS) * len(strands)) as pool:
            for task in [pool.submit(take, group, steps) for group in GROUPS for steps in strands]:
                task.result()
        time.sleep(e2e.STATUS_AGE_MAX)
        deployment.settle()

    @contextlib.contextmanager
    def timed_run(clock: str, more_keys: str) -> Iterator[None]:
        begin = time.monotonic()
        with deployment.running(clock, f"{CALM} {more_keys}"):
            yield
        assert time.monotonic() - begin < RUN_SECONDS_MAX, "the clocks of two runs overlap: record on an idle machine"

    every_kind: list[list[Callable[[Client], object]]] = [
        [store_metadata, store_messages, store_pops, store_timers, store_transactions, store_subscription],
        [store_epoch, store_users, store_lite_topics, store_dedup_key, store_redrive, store_catalog, store_units],
        [store_moves, store_losses, store_receipts, store_skips, store_lane],
    ]
    (deployment.folder / "bucket").mkdir()
    with deployment.running(PREPARATION, f"{CALM} archiveIntervalMillis=200 minLiteTTl=0"):
        e2e.await_that("the feature level", e2e.START_TIMEOUT, lambda: min(statuses("featureLevel")) >= LEVEL)
        deployment.await_catalog()
        for run in RUNS:
            store(run, [prepare_expiry, prepare_readers, prepare_releases])
        # Downtime makes nothing older, so this takes a minute, which the timed runs do not have.
        for run in RUNS:
            store(run, [store_expiry])
        # The archive gets these users from a checkpoint.
        store("large", [store_users, store_kept_messages, fill_segments, purge_segments])
    # With many small slices, the next run would merge them with a large one, and encrypt that.
    with timed_run(FIRST_RUN, "archiveIntervalMillis=600000"):
        store("checkpointed", *every_kind)
        ends = statuses("lastIndex")
        store("large", [fill_segments])
        store("checkpointed", [store_backup])
        deployment.stop(signal.SIGTERM)
    with timed_run(SECOND_RUN, ENCRYPTED):
        store("logged", *every_kind)
        store("logged", [store_backup])
        hold_offsets(deployment)
    for broker, end in zip(BROKERS, ends, strict=True):
        (start,) = re.findall(r"a start begins at entry (\d+)", deployment.run(f"log verify data/{broker.name}"))
        assert int(start) >= end, f"no checkpoint of {broker.name} covers the first run"
