#!/usr/bin/env python3
"""default_modes.py: a RaftCluster that names no modes has users if it is new, and otherwise keeps what it had."""

import mq
import operators
from application import Resource, User, send_once
from mq import e2e

# isort: split
import remoting

NAMESPACE, TOPIC = "default-modes", "greetings"
CLAIMS = ("pvc", "--all", "--namespace", NAMESPACE)


def run(checks):
    client = mq.api.Api()
    with operators.running():
        mq.delete_namespace(client, NAMESPACE)
        cluster = make(mq.RaftCluster(NAMESPACE, "orders")).await_ready()
        judge_closed(checks, cluster, "a new cluster")
        delete(cluster, "Enforcing")
        judge_closed(checks, make(cluster).await_ready(), "created again")
        delete(cluster, "Enforcing")
        mq.kubectl("annotate", *CLAIMS, "raftmq.io/auth-mode-", "raftmq.io/tls-mode-")
        judge_waiting(checks, make(cluster), "volumes")
        make(cluster, **mq.OPEN).await_ready()
        judge_open(checks, make(cluster).await_ready())
        judge_waiting(checks, make(mq.RaftCluster(NAMESPACE, "copy"), restoreFrom={"import": True}), "restoreFrom")
        mq.delete_namespace(client, NAMESPACE)


def make(cluster, **spec):
    return cluster.make(spec=spec, modes={})


def await_reason(cluster, kind, reason):
    e2e.await_that(reason, mq.READY_TIMEOUT, lambda: cluster.condition(kind).get("reason") == reason)
    return cluster.condition(kind)["message"]


def listed(cluster, kind):
    path = f"/api/v1/namespaces/{cluster.namespace}/{kind}?labelSelector=raftmq.io/cluster={cluster.name}"
    return cluster.client.get(path)["items"]


def delete(cluster, mode):
    """Deletes the resource once its claims name this mode, and waits until nothing else is left."""

    def modes():
        claims = listed(cluster, "persistentvolumeclaims")
        return {claim["metadata"].get("annotations", {}).get("raftmq.io/auth-mode") for claim in claims}

    e2e.await_that("the claims to name the mode", mq.READY_TIMEOUT, lambda: modes() == {mode})
    cluster.delete()
    e2e.await_that(
        "its objects to go", mq.GONE_TIMEOUT, lambda: not listed(cluster, "pods") + listed(cluster, "services")
    )


def judge_closed(checks, cluster, what):
    Resource(cluster, "RaftTopic", TOPIC).await_reason()
    user = User(cluster, "app", permissions=[{"topics": ["*"], "actions": ["Pub"]}]).await_reason().security()
    for name, security, expected in (
        ("a stranger is refused", {}, remoting.NO_PERMISSION),
        ("a user is served in plain text", {"credentials": user["credentials"]}, remoting.SUCCESS),
    ):
        code = send_once(cluster.group(), TOPIC, **security)
        checks.check(code == expected, f"{what}: {name}", code)
    stages = cluster.status()["security"]
    checks.check((stages["tls"], stages["auth"]) == ("Permissive", "Enforcing"), f"{what}: its modes", stages)


def judge_waiting(checks, cluster, word):
    message = await_reason(cluster, "Ready", "InvalidSpec")
    is_told = "spec.auth.mode" in message and word in message
    checks.check(is_told and not listed(cluster, "services"), f"{word} of an unknown mode: nothing is created", message)


def judge_open(checks, cluster):
    """Takes a cluster that has neither users nor `auth`."""
    await_reason(cluster, "SecurityApplied", "Open")
    delete(cluster, "Disabled")
    make(cluster).await_ready()
    Resource(cluster, "RaftTopic", TOPIC).await_reason()
    code = send_once(cluster.group(), TOPIC)
    checks.check(code == remoting.SUCCESS, "an open cluster that is created again serves its clients", code)
    await_reason(make(cluster, sharedListener={}), "Ready", "AuthModeNeeded")
    kinds = {service["spec"]["type"] for service in listed(cluster, "services")}
    checks.check(kinds == {"ClusterIP"}, "and gets no load balancer", kinds)


if __name__ == "__main__":
    e2e.main(run)
