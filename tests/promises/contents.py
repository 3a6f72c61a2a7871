"""Reads everything that a deployment stores, from each replica, as lines that can be compared between releases."""

import contextlib
import hashlib
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.json_format import MessageToDict

import archived
import cluster as e2e
import remoting
from promises.deployment import BROKERS, GROUPS, JUST_AFTER, Broker, Deployment
from promises.workload import MOVED_END, MOVES, RUNS, SUBSCRIPTION_VERSION, Client, Code

TABLES = {
    remoting.GET_ALL_TOPICS: "topicConfigTable",
    remoting.GET_ALL_CONSUMER_OFFSETS: "offsetTable",
    Code.GROUPS: "subscriptionGroupTable",
    Code.DELAY_OFFSETS: "offsetTable",
    Code.REQUEST_MODES: "messageRequestModeMap",
}


def unpack(file: Path, folder: Path) -> None:
    subprocess.run(["tar", "--no-same-owner", "-xJf", file, "-C", folder], check=True)


def restored(recording: Path, program: str, folder: Path) -> Deployment:
    unpack(recording / "data.tar.xz", folder)
    if (recording / "archive.tar.xz").exists():
        unpack(recording / "archive.tar.xz", folder)
    return Deployment(program, folder)


def only_archive(recording: Path, program: str, folder: Path) -> Deployment:
    """Returns one broker of each broker name, with the archive and without data."""
    unpack(recording / "archive.tar.xz", folder)
    deployment = Deployment(program, folder)
    deployment.brokers = [broker for broker in BROKERS if broker.name in ("n0", "master")]
    deployment.configure()
    return deployment


def leaves(path: str, value: object) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from leaves(f"{path}.{key}", inner)
    else:
        yield f"{path} = {json.dumps(value)}"


def table(broker: Broker, code: int) -> Any:
    text = remoting.ask(broker.address, code)[1].decode()
    # RocketMQ's JSON has numbers as keys.
    return json.loads(re.sub(r"([{,])\s*(\d+):", r'\1"\2":', text))[TABLES[code]]


def messages(broker: Broker, topic: str, queue: int) -> Iterator[str]:
    """Yields the bounds of a queue, and a hash of all bytes that a consumer gets for each message."""
    offset, end = remoting.queue_bounds(broker.address, topic, queue)
    yield f"queue {topic} {queue} = {offset}..{end}"
    with contextlib.closing(remoting.Connection(broker.address, e2e.LEADER_TIMEOUT)) as connection:
        while offset < end:
            code, records = remoting.pull(connection, topic, queue, offset)
            assert records, f"{broker.name} answers {code} for message {offset} in queue {queue} of {topic}"
            while records:
                size = int.from_bytes(records[:4])
                yield f"message {topic} {queue} {offset} = {hashlib.sha256(records[:size]).hexdigest()[:16]}"
                records, offset = records[size:], offset + 1


def filtered(broker: Broker, group: str) -> str:
    """Pulls without a heartbeat and without a filter, so that the broker must use the stored subscription."""
    fields = {"consumerGroup": group, "topic": group.removesuffix("_filtered"), "queueId": 0, "queueOffset": 0}
    numbers = {"maxMsgNums": 32, "sysFlag": 0, "commitOffset": 0, "suspendTimeoutMillis": 0}
    pull = {**fields, **numbers, "subVersion": SUBSCRIPTION_VERSION, "expressionType": "TAG"}
    records = remoting.ask(broker.address, remoting.PULL_MESSAGE, pull, timeout=e2e.LEADER_TIMEOUT)[1]
    return f"subscription {group} selects {[message.body for message in archived.decode(records)]}"


def users(client: Client) -> Iterator[str]:
    """No call reveals a secret, so `test_data.py` tries those."""
    found = client.admin("ListUsers").users
    yield f"users = {sorted(user.name for user in found)}"
    for user in found:
        fields = MessageToDict(user, always_print_fields_with_no_presence=True)
        policies = {policy["resource"]: policy for policy in fields.pop("policies")}
        yield from leaves(f"user {user.name}", {**fields, "resources": sorted(policies), "policy": policies})


def lite_topics(client: Client) -> Iterator[str]:
    def answer(code: Code, **fields: Any) -> Any:
        return json.loads(client.ask(code, topic=client.lite, parentTopic=client.lite, group=client.lite, **fields)[1])

    yield f"lite topics of {client.name}_expired = {client.lite_count(f'{client.name}_expired')}"
    yield from leaves(f"lite parent {client.lite}", answer(Code.LITE_PARENT))
    for name in ("kept", "taken", "left"):
        yield from leaves(f"lite topic {client.lite} {name}", answer(Code.LITE_TOPIC, liteTopic=name))
        yield from leaves(f"lite group {client.lite} {name}", answer(Code.LITE_GROUP, liteTopic=name))
    for name in ("first", "second"):
        yield f"lite client {client.lite} {name} = {answer(Code.LITE_CLIENT, clientId=name)['liteTopicSet']}"


def moves_and_losses(client: Client) -> Iterator[str]:
    """A pull from the end of the queue is sent to the target of a move, and leaves the move pending."""
    for kind in MOVES:
        code, offset = client.pull(*client.mover(kind), MOVED_END)
        yield f"move {client.name} {kind} = code {code}, offset {offset}"
    yield from leaves(f"lost {client.name}", client.losses())


def skips_and_lanes(client: Client) -> Iterator[str]:
    for skip in client.filters()["skipped"]:
        yield from leaves(f"skip {client.name}", skip)
    for kind in ("base", "lane"):
        yield f"{kind} {client.name} gets {client.pulled(kind, 'base')}"


def of_leader(deployment: Deployment, group: str) -> Iterator[str]:
    """Yields what only a leader tells."""
    clients = [Client(deployment, group, run) for run in RUNS]
    topics = table(deployment.leading(group), remoting.GET_ALL_TOPICS)
    # The first release had neither users nor lite topics.
    for client in (one for one in clients if one.lite in topics):
        yield from users(client)
        yield from lite_topics(client)
    # Releases before 0.4.0 stored neither moves nor losses.
    for client in (one for one in clients if f"{one.name}_moved" in topics):
        yield from moves_and_losses(client)
    # Releases before 0.6.0 had neither skips nor lanes.
    for client in (one for one in clients if f"{one.name}_base" in topics):
        yield from skips_and_lanes(client)


def of_replica(broker: Broker) -> Iterator[str]:
    for code, name in TABLES.items():
        for key, row in table(broker, code).items():
            if code == Code.DELAY_OFFSETS or f"{broker.group}_" in key:
                yield from leaves(f"{name}.{key}", row)
    for topic, config in table(broker, remoting.GET_ALL_TOPICS).items():
        if f"{broker.group}_" in topic or topic == "TRANS_CHECK_MAX_TIME_TOPIC":
            for queue in range(config["readQueueNums"]):
                yield from messages(broker, topic, queue)
    # With a catalog, each broker name also has the consumer groups of the other.
    groups = (group for group in table(broker, Code.GROUPS) if group.startswith(broker.group))
    yield from (filtered(broker, group) for group in groups if group.endswith("_filtered"))


def contents(deployment: Deployment) -> set[str]:
    """Returns the lines on which all replicas of a broker name agree, and those of leaders and the name server."""
    found = set(leaves("namesrv", json.loads(deployment.run("cluster kv list promises --output json"))))
    # Releases before 0.3.0 had no catalog.
    if f"raft_{RUNS[0]}_ordered" in table(deployment.leading("raft"), remoting.GET_ALL_TOPICS):
        found |= set(leaves("catalog quota", json.loads(deployment.run("cluster quota --output json"))))
    for group in GROUPS:
        replicas = [set(of_replica(broker)) for broker in deployment.members(group)]
        assert all(replica == replicas[0] for replica in replicas), set.union(*replicas) - set.intersection(*replicas)
        found |= {f"{group} {line}" for line in [*replicas[0], *of_leader(deployment, group)]}
        for run in RUNS:
            (by_key,) = json.loads(deployment.run(f"message find {group}_{run} --key second --output json"))
            by_id = json.loads(deployment.run(f"message show {group}_{run} {by_key['messageId']} --output json"))
            found |= {*leaves(f"{group} {run} by key", by_key), *leaves(f"{group} {run} by id", by_id)}
    return found


def contents_after_restore(empty: Deployment) -> set[str]:
    """Restores the brokers of `only_archive`, and returns what they serve."""
    for broker in empty.brokers:
        assert "intact" in empty.run(f"backup verify -c {broker.name}.conf")
        empty.run(f"restore -c {broker.name}.conf")
    with empty.running(JUST_AFTER):
        # The archive has nothing of the name server, and `contents` expects its namespace.
        empty.run("cluster kv put promises other value")
        return {line for line in contents(empty) if not line.startswith("namesrv")}
