#!/usr/bin/env python3
"""resizing.py: a secured and archived RaftCluster grows from one group to three and back to one, under the traffic
of `keyed_traffic.py`. Leaders are killed, and the Java group is stopped for a while. Runs only in the bed."""

import json
import pathlib
import sys

import control_plane
import mq
import operators
from addresses import host
from application import Resource, User
from backup import in_pod
from mq import e2e

# isort: split
import remoting
from keyed_traffic import GROUPS, ORDERED, ORDERLY, OTHER, Traffic

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from support import s3, s3_faults

NAMESPACE = "resizing"
# Unit: seconds.
CHANGE_TIMEOUT = 400
# Nine brokers, the control plane and the clients share the machine. A resize waits for consumers that can keep up.
PAUSE_MS = 200


def set_groups(cluster, *groups):
    cluster.client.patch(cluster.path, {"spec": {"groups": list(groups)}})


def queues(cluster, credentials):
    with remoting.Connection(cluster.name_server(), credentials=credentials) as connection:
        route = json.loads(connection.call(remoting.GET_ROUTE, {"topic": ORDERED, "acceptStandardJsonOnly": "true"})[1])
    return " ".join(f"{one['brokerName']}:{one['writeQueueNums']}" for one in route["queueDatas"] if one["perm"] & 2)


def await_condition(topic, reason, words=""):
    def holds():
        ready = topic.status().get("conditions", [{}])[0]
        return ready.get("reason") == reason and words in ready["message"]

    try:
        e2e.await_that(f"the topic to say {reason} {words}", CHANGE_TIMEOUT, holds)
    except e2e.Broken as error:
        raise e2e.Broken(f"{error}: {topic.status()}") from None


def kill_leader(group):
    """Asks the operator, since the brokers tell only those who sign in."""

    def status():
        return next((one for one in group.cluster.status()["groups"] if one["name"] == group.name), {})

    leader = e2e.await_that("a leader", CHANGE_TIMEOUT, lambda: status().get("leader"))

    def container():
        return group.pods()[leader]["status"]["containerStatuses"][0]

    restarts = container()["restartCount"]
    group.signal(leader)
    is_back = lambda: container()["restartCount"] > restarts and container()["ready"]  # noqa: E731
    e2e.await_that(f"{leader} to be back", CHANGE_TIMEOUT, is_back)


def change(checks, cluster, topic, traffic, credentials):
    traffic.programs["javajava"].stop()
    set_groups(cluster, {"name": "a"}, {"name": "b"}, {"name": "c"})
    cluster.await_ready(CHANGE_TIMEOUT)
    topic.change(readQueueNums=5, writeQueueNums=5)
    await_condition(topic, "Resizing", "consumer group java ")
    said = topic.status()["conditions"][0]["message"]
    checks.check("a-8." not in said, "no name server is waited for that does not exist", said)
    kill_leader(cluster.groups()["a"])
    checks.check(queues(cluster, credentials) == "a:4", "a stopped group holds up the resize, and is named")
    traffic.start("java", "java")
    await_condition(topic, "Resizing", "producers")
    kill_leader(cluster.groups()["b"])
    await_condition(topic, "Applied")
    checks.check(queues(cluster, credentials) == "a:5 b:5 c:5", "the topic has grown", queues(cluster, credentials))
    traffic.await_sends()

    set_groups(cluster, {"name": "a"}, {"name": "b", "drain": True}, {"name": "c", "drain": True})
    kill_leader(cluster.groups()["c"])
    is_drained = lambda: [one.get("drain") for one in cluster.status()["groups"][1:]] == ["Drained"] * 2  # noqa: E731
    e2e.await_that("the drain", CHANGE_TIMEOUT, is_drained)
    set_groups(cluster, {"name": "a"})
    cluster.await_ready(CHANGE_TIMEOUT)
    await_condition(topic, "Applied")
    checks.check(queues(cluster, credentials) == "a:5", "the topic has shrunk", queues(cluster, credentials))


def lag_of(group):
    said = in_pod(NAMESPACE, "orders-a-0", "/usr/local/bin/raftmq", "group", "lag", group, "--output=json")
    return json.JSONDecoder().raw_decode(said)[0]["lag"]


def run(checks):
    with (
        e2e.temporary_folder() as folder,
        s3.seaweedfs(folder) as server,
        s3_faults.proxy(server, host=control_plane.NODE_IP) as bucket,
        operators.running() as running,
    ):
        mq.delete_namespace(running.client, NAMESPACE)
        mq.make_namespace(running.client, NAMESPACE)
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "bucket"}}
        secret["stringData"] = bucket.credentials
        running.client.apply(f"/api/v1/namespaces/{NAMESPACE}/secrets/bucket", secret)
        spec = {
            "auth": {},
            "backup": {"url": bucket.url("mq"), "credentialsSecretName": "bucket", "allowUnencrypted": True},
        }
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(["a"], spec=spec).await_ready(CHANGE_TIMEOUT)
        sizes = {"readQueueNums": 4, "writeQueueNums": 4}
        topic = Resource(cluster, "RaftTopic", ORDERED, **sizes, attributes={"message.type": "FIFO"}).await_reason()
        Resource(cluster, "RaftTopic", OTHER, **sizes).await_reason()
        for group in GROUPS:
            Resource(cluster, "RaftGroup", group, consumeMessageOrderly=group in ORDERLY).await_reason()
        rights = [{"topics": [ORDERED, OTHER], "actions": ["Pub", "Sub"]}, {"groups": GROUPS, "actions": ["Sub"]}]
        credentials = User(cluster, "shop", permissions=rights).await_reason().security()["credentials"]
        service = cluster.client.get(f"/api/v1/namespaces/{NAMESPACE}/services/orders-grpc")["spec"]
        endpoints = f"{host(service['clusterIP'])}:{service['ports'][0]['port']}"
        with Traffic(folder, cluster.name_server(), endpoints, credentials, PAUSE_MS) as traffic:
            traffic.begin()
            change(checks, cluster, topic, traffic, credentials)
            traffic.check(checks, lag_of)
        mq.delete_namespace(cluster.client, NAMESPACE)


if __name__ == "__main__":
    e2e.main(run)
