"""Reads everything that a deployment stores, from each replica, as lines that can be compared between releases."""

import contextlib
import hashlib
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import cluster as e2e
import remoting
from promises.deployment import BROKERS, GROUPS, Broker, Deployment
from promises.workload import RUNS, Code

TABLES = {
    remoting.GET_ALL_TOPICS: "topicConfigTable",
    remoting.GET_ALL_CONSUMER_OFFSETS: "offsetTable",
    Code.GROUPS: "subscriptionGroupTable",
    Code.DELAY_OFFSETS: "offsetTable",
    Code.REQUEST_MODES: "messageRequestModeMap",
}


def restored(recording: Path, program: str, folder: Path) -> Deployment:
    subprocess.run(["tar", "--no-same-owner", "-xJf", recording / "data.tar.xz", "-C", folder], check=True)
    return Deployment(program, folder)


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


def of_replica(broker: Broker) -> Iterator[str]:
    for code, name in TABLES.items():
        for key, row in table(broker, code).items():
            if code == Code.DELAY_OFFSETS or f"{broker.group}_" in key:
                yield from leaves(f"{name}.{key}", row)
    for topic, config in table(broker, remoting.GET_ALL_TOPICS).items():
        if f"{broker.group}_" in topic or topic == "TRANS_CHECK_MAX_TIME_TOPIC":
            for queue in range(config["readQueueNums"]):
                yield from messages(broker, topic, queue)


def contents(deployment: Deployment) -> set[str]:
    """Returns the lines on which all replicas of a broker name agree, and those of searches and the name server."""
    found = set(leaves("namesrv", json.loads(deployment.run("cluster kv list promises --output json"))))
    for group in GROUPS:
        replicas = [set(of_replica(broker)) for broker in BROKERS if broker.group == group]
        assert all(replica == replicas[0] for replica in replicas), set.union(*replicas) - set.intersection(*replicas)
        found |= {f"{group} {line}" for line in replicas[0]}
        for run in RUNS:
            (by_key,) = json.loads(deployment.run(f"message find {group}_{run} --key second --output json"))
            by_id = json.loads(deployment.run(f"message show {group}_{run} {by_key['messageId']} --output json"))
            found |= {*leaves(f"{group} {run} by key", by_key), *leaves(f"{group} {run} by id", by_id)}
    return found
