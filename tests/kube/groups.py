#!/usr/bin/env python3
"""groups.py: a cluster of two Raft groups.

Settings that brokers can change at run time must not restart them, and must persist over a restart. Leaders on the same
node must be spread. A group is drained while a producer and a consumer run, is removed, and returns: nothing may be
lost, and no send may be refused.
"""

import json
import re
import threading
import time

import mq
import operators
from mq import e2e

import grpc  # beside cluster.py of e2e
import remoting

NAMESPACE = "groups"
TOPIC = "kept"
CONSUMERS = "billing"
QUEUES = 4
FIRST, SECOND = "broker-a", "broker-b"

# Timeout of a change. Producers get 40 s to learn that a group is being drained, and a leader must have led
# for a minute before it is moved. Unit: seconds.
CHANGE_TIMEOUT = 240

# How often stock clients ask for routes. Unit: seconds.
ROUTE_PERIOD = 30

# Pause between two messages of the producer, and between two pulls of the consumer. Unit: seconds.
PAUSE = 0.02

MESSAGE_ILLEGAL = 13
WRITE = 2
KEY = re.compile(rb"UNIQ_KEY\x01([0-9A-F]{32})\x02")

# Makes the bed, which has one node, report a different one for each ordinal; see process_pod.py.
HOSTS = {"metadata": {"annotations": {"bed.test/hosts": "true"}}}


def run(checks):
    client = mq.api.Api()
    with operators.running():
        mq.delete_namespace(client, NAMESPACE)
        spec = {"podTemplate": HOSTS, "balanceLeaders": False}
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(groups=(FIRST, SECOND), spec=spec).await_ready()
        for group in cluster.groups().values():
            remoting.create_topic(address(group), TOPIC, QUEUES)
            remoting.create_group(address(group), CONSUMERS)
        live_keys(checks, cluster)
        balanced(checks, cluster)
        producer, consumer = Producer(cluster), Consumer(cluster)
        for thread in (producer, consumer):
            thread.start()
        drained(checks, cluster, producer)
        producer.stop()
        e2e.await_that("all acknowledged messages to be consumed", CHANGE_TIMEOUT, lambda: producer.sent <= consumer.seen)
        consumer.stop()
        print(f"{len(producer.sent)} messages acknowledged and consumed")
        checks.check(not producer.failed, "no send was refused", producer.failed[:3])
        comes_back(checks, cluster)
        mq.delete_namespace(client, NAMESPACE)


def address(group):
    """Returns the client address of a group's leader."""
    return f"{group.service_address()}:{mq.PORT_REMOTING}"


def patch(cluster, spec):
    """Changes the specification."""
    cluster.client.patch(cluster.path, {"spec": spec})


def starts(cluster):
    """Returns uid and number of broker starts of each pod."""
    pods = [pod for group in cluster.groups().values() for pod in group.pods().values()]
    return {
        pod["metadata"]["name"]: (pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in pods
    }


def lead(group, pod):
    """Makes a pod the leader of its group."""
    present = group.await_leader()
    if present == pod:
        return
    members = group.cluster.status()["groups"]
    members = next(one["members"] for one in members if one["name"] == group.name)
    node_id = next(member["nodeId"] for member in members if member["pod"] == pod)
    grpc.transfer_leader(f"{group.pods()[present]['status']['podIP']}:{mq.PORT_HTTP}", node_id)
    e2e.await_that(f"{pod} to lead", e2e.LEADER_TIMEOUT, lambda: group.leader() == pod)


def live_keys(checks, cluster):
    """Lowers the maximum message size, which brokers must apply without a restart."""
    group = cluster.group()

    def answer():
        client = remoting.Client([address(group)])
        try:
            return client.try_send(TOPIC, 0, "A" * 32, b"x" * 100_000)["code"]
        except (OSError, remoting.Failed, ValueError):
            return None

    checks.check(answer() == remoting.SUCCESS, "a large message is taken before", answer())
    before = starts(cluster)
    begin = time.monotonic()
    patch(cluster, {"config": {"maxMessageSize": "65536"}})
    cluster.await_ready(CHANGE_TIMEOUT)
    print(f"a key was applied to all brokers after {time.monotonic() - begin:.1f} s")
    checks.check(answer() == MESSAGE_ILLEGAL, "a key is in force when the cluster is ready", answer())
    checks.check(starts(cluster) == before, "no broker restarts for it", (before, starts(cluster)))

    killed = group.await_leader()
    group.signal(killed)
    e2e.await_that("another leader", e2e.LEADER_TIMEOUT, lambda: group.leader() not in (None, killed))
    group.await_caught_up()
    lead(group, killed)
    checks.check(answer() == MESSAGE_ILLEGAL, "it holds for a broker that starts again", answer())

    patch(cluster, {"config": {"maxMessageSize": "large"}})
    e2e.await_that("a refusal to be said", CHANGE_TIMEOUT, lambda: cluster.condition("ConfigApplied").get("reason") == "ConfigRefused")
    print(f"  {cluster.condition('ConfigApplied')['message'][:160]}")
    checks.check(answer() == MESSAGE_ILLEGAL, "brokers keep the former value", answer())
    patch(cluster, {"config": {"maxMessageSize": None}})
    cluster.await_ready(CHANGE_TIMEOUT)
    checks.check(answer() == remoting.SUCCESS, "without the key its default is back", answer())


def balanced(checks, cluster):
    """Puts both leaders on one node; one must be moved."""
    groups = list(cluster.groups().values())

    def ordinals():
        return [(group.leader() or "-?").rsplit("-", 1)[1] for group in groups]

    for group in groups:
        lead(group, f"{group.base}-1")
    begin = time.monotonic()
    patch(cluster, {"balanceLeaders": True})
    e2e.await_that("leaders on two nodes", CHANGE_TIMEOUT, lambda: "?" not in ordinals() and len(set(ordinals())) == 2)
    print(f"leaders were spread after {time.monotonic() - begin:.0f} s")
    cluster.await_ready()
    after = ordinals()
    time.sleep(5)
    checks.check(ordinals() == after, "and stay where they are", (after, ordinals()))


def phase(cluster, name):
    """Returns the phase of a group that is being drained, or None while it is in service."""
    groups = cluster.status().get("groups", [])
    return next((group.get("drain") for group in groups if group["name"] == name), None)


def drained(checks, cluster, producer):
    """Drains and removes the second group under traffic."""
    group = cluster.groups()[SECOND]
    e2e.await_that("messages in both groups", CHANGE_TIMEOUT, lambda: min(producer.counts.values()) > 50)
    try:
        patch(cluster, {"groups": [{"name": FIRST}]})
        refusal = "nothing"
    except mq.api.ApiError as error:
        refusal = str(error)
    checks.check("set its drain to true" in refusal, "a group with messages cannot be removed", refusal)

    begin = time.monotonic()
    patch(cluster, {"groups": [{"name": FIRST}, {"name": SECOND, "drain": True}]})
    e2e.await_that("the wait to be said", CHANGE_TIMEOUT, lambda: cluster.condition("Progressing").get("reason") == "Draining")
    checks.check(cluster.condition("Ready")["status"] == "True", "the cluster stays ready meanwhile", cluster.condition("Ready"))
    e2e.await_that("the group to be drained", CHANGE_TIMEOUT, lambda: phase(cluster, SECOND) == "Drained")
    print(f"drained after {time.monotonic() - begin:.0f} s")

    patch(cluster, {"groups": [{"name": FIRST}]})
    e2e.await_that("nothing to be left of it", CHANGE_TIMEOUT, lambda: all(one["name"] != SECOND for one in cluster.status()["groups"]))
    checks.check(not leftovers(group), "its objects are gone", leftovers(group))
    claims = cluster.client.get(f"{group.core('persistentvolumeclaims')}?labelSelector={group.selector}")["items"]
    checks.check(len(claims) == 3, "its volumes are kept", [claim["metadata"]["name"] for claim in claims])
    cluster.await_ready()


def leftovers(group):
    """Returns the names of everything left of a group, except its claims."""
    kinds = [
        group.core("pods"),
        group.core("services"),
        group.core("configmaps"),
        f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets",
        f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets",
        f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices",
    ]
    found = [one for kind in kinds for one in group.client.get(f"{kind}?labelSelector={group.selector}")["items"]]
    # Kubernetes deletes its own slices some time later.
    manager = "endpointslice.kubernetes.io/managed-by"
    ours = [one for one in found if one["metadata"]["labels"].get(manager, "raftmq-operator") == "raftmq-operator"]
    return [one["metadata"]["name"] for one in ours]


def comes_back(checks, cluster):
    """Creates a group of the same name, which must reuse the volumes and accept messages again."""
    patch(cluster, {"groups": [{"name": FIRST}, {"name": SECOND}]})
    cluster.await_ready(CHANGE_TIMEOUT)
    group = cluster.groups()[SECOND]

    def is_served():
        try:
            return remoting.Client([address(group)]).try_send(TOPIC, 0, "B" * 32)["code"] == remoting.SUCCESS
        except (OSError, remoting.Failed, ValueError):
            return False

    e2e.await_that("the group to take messages again", CHANGE_TIMEOUT, is_served)
    _, end = remoting.queue_bounds(address(group), TOPIC, 0)
    checks.check(end > 1, "it has the messages that it had", end)


class Producer(threading.Thread):
    """Sends to all writable broker names in turn, with a route as outdated as that of stock producers."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.name_server = cluster.name_server()
        self.sent = set()
        self.counts = {FIRST: 0, SECOND: 0}
        self.failed = []
        self.stopping = threading.Event()

    def route(self):
        """Returns the addresses by broker name."""
        _, body = remoting.ask(self.name_server, remoting.GET_ROUTE, {"topic": TOPIC, "acceptStandardJsonOnly": "true"})
        route = json.loads(body)
        writable = {queues["brokerName"] for queues in route["queueDatas"] if queues["perm"] & WRITE}
        brokers = {broker["brokerName"]: broker["brokerAddrs"].get("0") for broker in route["brokerDatas"]}
        return {name: found for name, found in brokers.items() if found and name in writable}

    def run(self):
        route, asked, number = {}, 0.0, 0
        prefix = f"{time.time_ns() // 1000 << 16:016X}"[:16]
        clients = {}
        while not self.stopping.wait(PAUSE):
            if not route or time.monotonic() > asked + ROUTE_PERIOD:
                try:
                    route, asked = self.route(), time.monotonic()
                except (OSError, remoting.Failed, ValueError):
                    continue
            if not route:
                # No broker name is writable at the moment.
                continue
            names = sorted(route)
            name = names[number % len(names)]
            key = f"{prefix}{number:016X}"
            number += 1
            client = clients.setdefault(route[name], remoting.Client([route[name]]))
            self.send(client, name, key)

    def send(self, client, name, key):
        """Sends one message, with at most three attempts."""
        for _ in range(3):
            try:
                client.send(TOPIC, 0, key)
                self.sent.add(key)
                self.counts[name] += 1
                return
            except (OSError, remoting.Failed, ValueError) as error:
                reason = f"{name}: {type(error).__name__}: {error}"
        self.failed.append(reason)

    def stop(self):
        """Ends the thread."""
        self.stopping.set()
        self.join(60)


class Consumer(threading.Thread):
    """Consumes queue 0 of both groups and commits its offsets."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.addresses = [address(group) for group in cluster.groups().values()]
        self.seen = set()
        self.stopping = threading.Event()

    def run(self):
        offsets = dict.fromkeys(self.addresses, 0)
        while not self.stopping.wait(PAUSE):
            for broker, offset in offsets.items():
                try:
                    offsets[broker] = self.step(broker, offset)
                except (OSError, remoting.Failed, ValueError):
                    # The leader is changing, or the group is gone.
                    continue

    def step(self, broker, offset):
        """Pulls some messages; returns the next offset."""
        connection = remoting.Connection(broker)
        try:
            _, body = remoting.pull(connection, TOPIC, 0, offset)
        finally:
            connection.close()
        keys = KEY.findall(body)
        if keys:
            self.seen.update(key.decode() for key in keys)
            offset += len(keys)
            remoting.commit_offset(broker, CONSUMERS, TOPIC, 0, offset)
        return offset

    def stop(self):
        """Ends the thread."""
        self.stopping.set()
        self.join(60)


if __name__ == "__main__":
    e2e.main(run)
