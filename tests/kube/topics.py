#!/usr/bin/env python3
"""topics.py [TOPICS]: RaftTopics and RaftGroups.

Everything they declare must exist at every broker name, including those added later; outside changes must be reverted,
and fields that are not declared must stay as they are. The status must report two resources that declare the same
topic, a name that brokers refuse, and brokers that are unavailable. Resources are deleted with both deletion policies,
and after their cluster or namespace. Creates 200 topics at once by default.
"""

import contextlib
import functools
import json
import os
import re
import signal
import sys
import time

import mq
import operators
from mq import e2e

import remoting  # beside cluster.py of e2e

NAMESPACE = "topics"
# How often the operator compares. Unit: seconds.
RESYNC = 2
# Timeout for the operator to act. Unit: seconds.
SOON = 60
# Number of comparisons during which nothing may be written.
COMPARED = 20

GET_TOPIC_CONFIG = 351
GET_GROUP_CONFIGS = 201
DELETE_TOPIC = 215


def run(checks):
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 200
    os.environ["RAFTMQ_RESYNC_SECONDS"] = str(RESYNC)
    client = api()
    with operators.running():
        mq.delete_namespace(client, NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(replicas=1)
        events = Declared("topic", "events", {"readQueueNums": 4, "writeQueueNums": 4}).make()
        billing = Declared("group", "billing", {"retryMaxTimes": 3}).make()
        cluster.await_ready()
        created(checks, cluster, events, billing)
        changed(checks, cluster, events)
        repaired(checks, cluster, events, billing)
        surplus_queues(checks, cluster)
        adopted(checks, cluster)
        said(checks, cluster, events)
        rest(checks)
        many(checks, cluster, count)
        deleted(checks, cluster)
        cluster_first(checks, client, cluster)
        namespace_first(checks, client)


@functools.cache
def api():
    """Returns a client shared by all calls: reading the kubeconfig takes longer than a call."""
    return mq.api.Api()


class Declared:
    """A RaftTopic or RaftGroup of the RaftCluster called orders."""

    def __init__(self, kind, name, spec=None, policy="Retain"):
        self.client = api()
        self.kind = kind
        self.name = name
        self.spec = {"clusterRef": {"name": "orders"}, "deletionPolicy": policy, **(spec or {})}
        self.path = f"{mq.RESOURCES}/{NAMESPACE}/raft{kind}s/{name}"

    def make(self):
        """Creates or updates the resource."""
        body = {
            "apiVersion": "raftmq.io/v1alpha1",
            "kind": f"Raft{self.kind.capitalize()}",
            "metadata": {"name": self.name, "namespace": NAMESPACE},
            "spec": self.spec,
        }
        self.client.apply(self.path, body)
        return self

    def set(self, **fields):
        """Changes fields of the specification."""
        self.spec |= fields
        return self.make()

    def resource(self):
        """Returns the resource, or None if it does not exist."""
        return self.client.get(self.path)

    def ready(self):
        """Returns status and reason of condition Ready for the newest generation."""
        resource = self.resource()
        for condition in resource.get("status", {}).get("conditions", []):
            if condition["observedGeneration"] == resource["metadata"]["generation"]:
                return condition["status"], condition["reason"], condition["message"]
        return "Unknown", "", ""

    def await_ready(self, status="True", reason="Applied"):
        """Waits until condition Ready has this status and reason; returns its message."""
        try:
            e2e.await_that(f"{self.name} to be {reason}", SOON, lambda: self.ready()[:2] == (status, reason))
        except e2e.Broken as error:
            raise e2e.Broken(f"{error}; {self.ready()}") from error
        return self.ready()[2]

    def delete(self):
        """Deletes the resource and waits until it is gone; returns how long that took. Unit: seconds."""
        begin = time.monotonic()
        self.client.call("DELETE", self.path)
        e2e.await_that(f"{self.name} to be gone", SOON, lambda: self.resource() is None)
        return time.monotonic() - begin


def brokers(cluster):
    """Returns the address of the only broker of each broker name."""
    return {name: group.addresses()[0] for name, group in cluster.groups().items()}


def topic_at(address, topic):
    """Returns the configuration of a topic at a broker, or None."""
    connection = remoting.Connection(address)
    header, body = connection.call(GET_TOPIC_CONFIG, {"topic": topic})
    connection.close()
    return json.loads(body) if header["code"] == remoting.SUCCESS else None


def group_at(address, group):
    """Returns the configuration of a group at a broker, or None."""
    _, body = remoting.ask(address, GET_GROUP_CONFIGS)
    return json.loads(body)["subscriptionGroupTable"].get(group)


def queues(config):
    """Returns the numbers of read and write queues."""
    return config and (config["readQueueNums"], config["writeQueueNums"])


def has_route(cluster, topic):
    """Returns whether clients find a topic."""
    connection = remoting.Connection(cluster.name_server())
    header, _ = connection.call(remoting.GET_ROUTE, {"topic": topic})
    connection.close()
    return header["code"] == remoting.SUCCESS


def metric(name):
    """Returns the sum of a metric over both operators."""
    text = "".join(
        (e2e.http_get(f"127.0.0.1:{operators.PORT + number}", "/metrics") or b"").decode()
        for number in range(operators.REPLICAS)
    )
    return sum(float(value) for value in re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE))


def notes(reason):
    """Returns the texts of the Events with a reason."""
    found = api().get(f"/apis/events.k8s.io/v1/namespaces/{NAMESPACE}/events")["items"]
    return [event["note"] for event in found if event["reason"] == reason]


def created(checks, cluster, events, billing):
    """Tests resources that were created before their cluster was ready."""
    events.await_ready()
    billing.await_ready()
    address = brokers(cluster)["broker-a"]
    found = topic_at(address, "events")
    checks.check(queues(found) == (4, 4), "a topic is there when its resource is ready", found)
    checks.check(has_route(cluster, "events"), "and clients find it")
    found = group_at(address, "billing")
    checks.check(found and found["retryMaxTimes"] == 3, "so is a consumer group", found)
    bound = {"lite.bind.topic": "chat"}
    agents = Declared("group", "agents", {"attributes": bound}).make()
    agents.await_ready()
    agents.set(retryMaxTimes=5).await_ready()
    found = group_at(address, "agents")
    is_bound = found["attributes"] == bound | {"expiry": "never"}
    checks.check(is_bound, "a group is bound to a parent topic, also after another change, and never expires", found)
    smallest = Declared("topic", "smallest").make()
    smallest.await_ready()
    found = topic_at(address, "smallest")
    checks.check(queues(found) == (8, 8) and found["perm"] == 6, "a name and a cluster are enough", found)
    upper = Declared("topic", "upper-case", {"topicName": "ORDERS_%V1"}).make()
    upper.await_ready()
    checks.check(topic_at(address, "ORDERS_%V1"), "a topic may have a name that no resource has")


def changed(checks, cluster, events):
    """Changes a resource, and adds a broker name later."""
    events.set(readQueueNums=16, writeQueueNums=16, attributes={"message.type": "FIFO"}).await_ready()
    found = topic_at(brokers(cluster)["broker-a"], "events")
    is_changed = queues(found) == (16, 16) and found["attributes"].get("message.type") == "FIFO"
    checks.check(is_changed, "a change of the resource is a change of the topic", found)
    shown = mq.kubectl("get", "rafttopic", "events", "--namespace", NAMESPACE, "--output=wide")
    checks.check(re.search(r"orders +True +1/1 +Applied .* 16 +FIFO", shown), "kubectl shows all of it", shown)
    groups = [{"name": "broker-a"}, {"name": "broker-b"}]
    cluster.client.patch(cluster.path, {"spec": {"groups": groups}})
    cluster.await_ready()

    def is_there():
        address = brokers(cluster)["broker-b"]
        return queues(topic_at(address, "events")) == (16, 16) and group_at(address, "billing")

    e2e.await_that("topics at the new broker name", SOON, is_there)
    checks.check(True, "a broker name that comes later gets topics and groups")
    e2e.await_that("both to be counted", SOON, lambda: events.resource()["status"]["applied"] == "2/2")


def repaired(checks, cluster, events, billing):
    """Changes a topic and a group with requests of mqadmin, which the operator must revert."""
    address = brokers(cluster)["broker-a"]
    before = metric("raftmq_operator_drift_repaired_total")
    remoting.create_topic(address, "events", 2)
    e2e.await_that("the queues to be back", SOON, lambda: queues(topic_at(address, "events")) == (16, 16))
    remoting.create_group(address, "billing")
    e2e.await_that("the retries to be back", SOON, lambda: group_at(address, "billing")["retryMaxTimes"] == 3)
    remoting.ask(address, DELETE_TOPIC, {"topic": "events"})
    e2e.await_that("the topic to be back", SOON, lambda: queues(topic_at(address, "events")) == (16, 16))
    checks.check(True, "what others change or delete is changed back")
    e2e.await_that("three repairs to be counted", SOON, lambda: metric("raftmq_operator_drift_repaired_total") >= before + 3)
    e2e.await_that("Events of them", SOON, lambda: len(notes("DriftRepaired")) >= 3)
    print(*notes("DriftRepaired"), sep="\n")
    checks.check(billing.ready()[0] == "True", "the group stays ready")
    # The topic is ordered, so its status tells of a resize until its keys are back under both names.
    checks.check(events.await_ready(), "and the topic is ready again")


def surplus_queues(checks, cluster):
    """Removes queues in which a group is owed a message."""
    address = brokers(cluster)["broker-a"]
    jobs = Declared("topic", "jobs", {"readQueueNums": 8, "writeQueueNums": 8}).make()
    jobs.await_ready()
    remoting.commit_offset(address, "billing", "jobs", 7, 0)
    remoting.ask(address, remoting.SEND_MESSAGE, remoting.send_fields("jobs", "", queueId=7), b"owed")
    message = jobs.set(readQueueNums=4, writeQueueNums=4).await_ready("False", "QueuesInUse")
    found = topic_at(address, "jobs")
    is_held = (found["readQueueNums"], found["writeQueueNums"]) == (8, 4) and "broker-a" in message
    checks.check(is_held, "surplus queues take no messages, and stay readable", (found, message))
    remoting.commit_offset(address, "billing", "jobs", 7, 1)
    jobs.await_ready()
    checks.check(queues(topic_at(address, "jobs")) == (4, 4), "they go once they are consumed")
    jobs.delete()


def adopted(checks, cluster):
    """Declares a topic that already exists."""
    address = brokers(cluster)["broker-a"]
    remoting.create_topic(address, "older", 3)
    Declared("topic", "older", {"perm": 4}).make().await_ready()
    for name, address in brokers(cluster).items():
        found = topic_at(address, "older")
        is_adopted = queues(found) == (3, 3) and found["perm"] == 4
        checks.check(is_adopted, f"an older topic keeps what its resource does not name: {name}", found)


def said(checks, cluster, events):
    """Checks that the status reports what cannot be applied."""
    second = Declared("topic", "second", {"topicName": "events", "readQueueNums": 1, "writeQueueNums": 1}).make()
    message = second.await_ready("False", "Conflict")
    found = topic_at(brokers(cluster)["broker-a"], "events")
    checks.check("events" in message and queues(found) == (16, 16), "of two resources the older wins", message)
    second.delete()
    system = Declared("topic", "system", {"topicName": "TBW102", "perm": 4}).make()
    message = system.await_ready("False", "Refused")
    checks.check("TBW102" in message, "what brokers refuse is said in their words", message)
    system.delete()
    with frozen(cluster.groups()["broker-b"]):
        message = events.await_ready("False", "BrokersUnreachable")
        is_named = "broker-b" in message and "broker-a" not in message
        checks.check(is_named, "brokers that are away are named", message)
        waits = Declared("topic", "waits").make()
        message = waits.await_ready("False", "BrokersUnreachable")
        address = brokers(cluster)["broker-a"]
        is_told = "name readQueueNums" in message and not topic_at(address, "waits")
        checks.check(is_told, "no default is taken while another broker name may know better", message)
        sure = Declared("topic", "sure", {"readQueueNums": 2, "writeQueueNums": 2}).make()
        e2e.await_that("the topic that names its queues", SOON, lambda: queues(topic_at(address, "sure")) == (2, 2))
    for one in (events, waits, sure):
        one.await_ready()
    cluster.await_ready()


@contextlib.contextmanager
def frozen(group):
    """Pauses the only broker of a group for the duration of the context."""
    process = mq.process_of(NAMESPACE, next(iter(group.pods())))
    os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process, signal.SIGCONT)


def listed(kind="topic"):
    """Returns all RaftTopics or RaftGroups."""
    return api().get(f"{mq.RESOURCES}/{NAMESPACE}/raft{kind}s")["items"]


def await_applied(prefix, count):
    """Waits until this many RaftTopics with a name prefix exist at both broker names."""

    def applied():
        found = [item.get("status", {}).get("applied") for item in listed() if item["metadata"]["name"].startswith(prefix)]
        return found == ["2/2"] * count

    e2e.await_that(f"{count} topics {prefix}", 3 * SOON, applied)


def rest(checks):
    """Checks that nothing is written when nothing has changed."""

    def everything():
        return listed() + listed("group")

    def is_ready(item):
        return [condition["status"] for condition in item["status"]["conditions"]] == ["True"]

    e2e.await_that("all to be ready", SOON, lambda: all(map(is_ready, everything())))
    before = everything()
    name = "raftmq_operator_reconcile_seconds_count"
    passes = metric(name) + COMPARED
    e2e.await_that("comparisons", SOON, lambda: metric(name) >= passes)
    moved = [new["metadata"]["name"] for old, new in zip(before, everything()) if old != new]
    checks.check(not moved, f"{COMPARED} comparisons write nothing", moved)


def many(checks, cluster, count):
    """Creates many resources at once."""
    begin = time.monotonic()
    for number in range(count):
        Declared("topic", f"many-{number}", policy="Delete").make()
    made = time.monotonic() - begin
    await_applied("many-", count)
    print(f"{count} RaftTopics: made in {made:.1f} s, ready {time.monotonic() - begin - made:.1f} s later")
    api().call("DELETE", f"{mq.RESOURCES}/{NAMESPACE}/rafttopics")
    e2e.await_that("them to be gone", 3 * SOON, lambda: not listed())
    at_brokers = [(name, address) for name in ("many-0", f"many-{count - 1}") for address in brokers(cluster).values()]
    left = [name for name, address in at_brokers if topic_at(address, name)]
    checks.check(not left, f"{count} topics come and go", left)


def deleted(checks, cluster):
    """Tests both deletion policies."""
    addresses = brokers(cluster).values()
    kept, gone = Declared("topic", "kept").make(), Declared("topic", "gone", policy="Delete").make()
    group = Declared("group", "gone", policy="Delete").make()
    for one in (kept, gone, group):
        one.await_ready()
    finalizers = [one.resource()["metadata"].get("finalizers") for one in (kept, gone)]
    checks.check(finalizers == [None, ["raftmq.io/delete-at-brokers"]], "only Delete has a finalizer", finalizers)
    for one in (kept, gone, group):
        one.delete()
    checks.check(all(topic_at(address, "kept") for address in addresses), "Retain keeps the topic")
    left = [address for address in addresses if topic_at(address, "gone") or group_at(address, "gone")]
    checks.check(not left, "Delete deletes topic and group at every broker name", left)
    checks.check(not has_route(cluster, "gone"), "and clients find the topic no more")


def cluster_first(checks, client, cluster):
    """Deletes the cluster before the resources that belong to it."""
    topic = Declared("topic", "left", policy="Delete").make()
    topic.await_ready()
    cluster.delete()
    topic.await_ready("False", "ClusterNotFound")
    took = topic.delete()
    checks.check(took < SOON / 2, "a topic without its cluster is let go at once", f"{took:.1f} s")
    # A resource that is being deleted when its cluster is deleted, while its brokers do not answer.
    cluster.make(groups=("broker-a", "broker-b"), replicas=1).await_ready()
    topic.make().await_ready()
    with frozen(cluster.group()):
        client.call("DELETE", topic.path)
        cluster.delete()
        e2e.await_that("the topic to be let go", SOON, lambda: topic.resource() is None)
    e2e.await_that("an Event that says what was left", SOON, lambda: notes("LeftAtBrokers"))
    print(*notes("LeftAtBrokers"), sep="\n")
    checks.check(True, "a topic whose cluster goes is let go, and an Event says what was left")


def namespace_first(checks, client):
    """Deletes a namespace with everything in it."""
    mq.RaftCluster(NAMESPACE, "orders").make(groups=("broker-a", "broker-b"), replicas=1).await_ready()
    for number in range(5):
        Declared("topic", f"with-{number}", policy="Delete").make().await_ready()
    begin = time.monotonic()
    mq.delete_namespace(client, NAMESPACE)
    checks.check(True, f"a namespace goes with its topics, in {time.monotonic() - begin:.0f} s")


if __name__ == "__main__":
    e2e.main(run)
