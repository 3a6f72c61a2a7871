#!/usr/bin/env python3
"""claims.py: deleted claims, a scaled StatefulSet and a late change of a policy cost no message (bed only)."""

import mq
import operators
from application import APPLIED, Resource, leader_address, send_once
from mq import e2e

# isort: split
import remoting

NAMESPACE, TOPIC = "claims", "kept"
POLICY = "persistentVolumeClaimRetentionPolicy"


def run(checks):
    with operators.running() as running:
        mq.delete_namespace(running.client, NAMESPACE)
        storage = {"size": "1Gi", "whenScaled": "Delete", "whenDeleted": "Delete"}
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec={"storage": storage}).await_ready()
        Resource(cluster, "RaftTopic", TOPIC).await_reason()
        checks.check(send_once(cluster.group(), TOPIC) == 0, "a message is stored")
        for case in [deleted_claims, scaled_set, retained]:
            case(checks, cluster)
        mq.delete_namespace(running.client, NAMESPACE)


def change(cluster, **spec):
    cluster.client.patch(cluster.path, {"spec": spec})
    return cluster


def claims(cluster):
    found = cluster.client.get(cluster.group().core("persistentvolumeclaims"))["items"]
    return {claim["metadata"]["name"]: claim["metadata"] for claim in found}


def has_message(cluster):
    return remoting.queue_bounds(leader_address(cluster.await_ready().group()), TOPIC, 0) == (0, 1)


def deleted_claims(checks, cluster):
    """Follows the advice of the condition."""
    names, pods = claims(cluster), cluster.group().pods()
    mq.kubectl("delete", "pvc", "--all", "--wait=false", "--namespace", NAMESPACE)
    e2e.await_that("the status", APPLIED, lambda: len(cluster.status()["groups"][0].get("deletedClaims", [])) == 3)
    change(cluster, hibernate=True)
    e2e.await_that(
        "the hibernation to wait", APPLIED, lambda: "hibernates" in cluster.condition("ConfigApplied")["message"]
    )
    said, events = cluster.condition("Degraded")["message"], mq.kubectl("get", "events", "--namespace", NAMESPACE)
    metrics = "".join(e2e.http_get(f"127.0.0.1:{operators.PORT + at}", "/metrics").decode() for at in (0, 1))
    is_named = all(name in said and f"deleted {name}" in events and f'claim="{name}"' in metrics for name in names)
    checks.check(is_named, "a condition, Events and a metric name the claims", said)
    ending = [pod for pod in cluster.group().pods().values() if "deletionTimestamp" in pod["metadata"]]
    checks.check(not ending and cluster.group().pods().keys() == pods.keys(), "no broker is stopped")
    mq.kubectl(*said.split("`")[1].split()[1:])
    e2e.await_that("the hibernation", 240, lambda: cluster.condition("Ready")["reason"] == "Hibernated")
    checks.check(has_message(change(cluster, hibernate=False)), "the message is on new volumes")


def scaled_set(checks, cluster):
    path = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{cluster.group().base}"
    before = {name: claim["uid"] for name, claim in claims(cluster).items()}
    change(cluster, paused=True).await_ready()
    cluster.client.patch(path, {"spec": {POLICY: {"whenScaled": "Delete"}}})
    e2e.await_that(
        "the policy to go", APPLIED, lambda: cluster.client.get(path)["spec"][POLICY]["whenScaled"] == "Retain"
    )
    cluster.client.patch(path, {"spec": {"replicas": 0}})
    e2e.await_that("the pods to go", APPLIED, lambda: not cluster.group().pods())
    is_kept = has_message(change(cluster, paused=False))
    after = {name: claim["uid"] for name, claim in claims(cluster).items()}
    checks.check(is_kept and after == before, "a StatefulSet that is scaled to zero keeps its claims", after)
    is_kept = has_message(change(cluster, replicas=1))
    e2e.await_that("two claims to go", APPLIED, lambda: len(claims(cluster)) == 1)
    checks.check(is_kept, "the claims of former members are deleted")


def retained(checks, cluster):
    change(cluster, paused=True, storage={"whenDeleted": "Retain"}).await_ready()
    owners = [claim.get("ownerReferences") for claim in claims(cluster).values()]
    checks.check(not any(owners), "a paused cluster is ready only when its claims would stay", owners)


if __name__ == "__main__":
    e2e.main(run)
