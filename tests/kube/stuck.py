#!/usr/bin/env python3
"""stuck.py: pods that do not run, for causes that need a real scheduler and kubelet.

A quota, a node selector that matches nothing, an image that does not exist, a missing Secret: the status must name each
cause, and the cluster must recover when it is gone. A member whose volume is on a node that no longer exists must be
replaced without a person. No send may fail meanwhile.
"""

import changes
import mq
import operators
import traffic as loads
import truth
import volumes
from mq import e2e

NAMESPACE = "stuck"
# A quota applies to its whole namespace.
OTHER_NAMESPACE = "stuck-secret"

# The operator reports a pod that does not start after two minutes, and replaces a lost member after one. Unit: seconds.
TIMEOUT = 240


def run(checks):
    client = mq.api.Api()
    with operators.running():
        for namespace in (NAMESPACE, OTHER_NAMESPACE):
            mq.delete_namespace(client, namespace)
        # Made first, because it takes longest.
        unmounted = mq.RaftCluster(OTHER_NAMESPACE, "orders").make(replicas=1, spec=with_missing_secret())
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec={"replaceLostAfterMinutes": 1}).await_ready()
        with loads.traffic(cluster, "stuck", False) as traffic:
            quota(checks, cluster)
            nowhere = {"spec": {"nodeSelector": {"disk": "none"}}}
            stops_roll(checks, cluster, "podTemplate", nowhere, "Unschedulable")
            stops_roll(checks, cluster, "image", {"name": "localhost/nothing:1"}, "ImagePull")
            stranded(checks, cluster)
            checks.check(not traffic.failures(), "no send failed after its retries", traffic.failures()[:3])
            traffic.check_nothing_lost(checks)
        said(checks, "a volume that cannot be mounted", unmounted, "Ready", "Creating", "kubectl describe pod")
        for namespace in (NAMESPACE, OTHER_NAMESPACE):
            mq.delete_namespace(client, namespace)


def said(checks, what, cluster, kind, reason, *words):
    """Checks that a condition reports a cause, and prints its message."""
    status = "True" if kind == "Degraded" else "False"
    ok, shown = truth.await_said(cluster, kind, status, reason, *words, seconds=TIMEOUT)
    checks.check(ok, f"the status reports {what}", shown)
    print(f"  {cluster.condition(kind).get('message')}", flush=True)


def with_missing_secret():
    """Returns a specification whose pods mount a Secret that does not exist."""
    container = {"name": "broker", "volumeMounts": [{"name": "secret", "mountPath": "/secret"}]}
    volume = {"name": "secret", "secret": {"secretName": "missing"}}
    return {"podTemplate": {"spec": {"containers": [container], "volumes": [volume]}}}


def quota(checks, cluster):
    """Scales a cluster beyond the number of pods that its namespace may have."""
    path = cluster.group().core("resourcequotas", "pods")
    body = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "pods"}, "spec": {"hard": {"pods": "3"}}}
    cluster.client.apply(path, body)
    e2e.await_that("the quota to be counted", TIMEOUT, lambda: cluster.client.get(path).get("status", {}).get("used"))
    changes.scale(cluster, 5)
    said(checks, "a quota", cluster, "Ready", "Joining", "exceeded quota")
    changes.scale(cluster, 3)
    cluster.await_ready()
    cluster.client.call("DELETE", path)


def stops_roll(checks, cluster, field, value, cause):
    """Sets a field with which pods do not run, and removes it again."""
    changes.patch(cluster, {field: value})
    said(checks, cause, cluster, "ConfigApplied", "RollStopped", cause)
    changes.patch(cluster, {field: None})
    cluster.await_ready()


def stranded(checks, cluster):
    """Ties the volume of a follower to a node that does not exist."""
    client, group = cluster.client, cluster.group()
    leader = group.await_leader()
    pod = next(name for name in sorted(group.pods()) if name != leader)
    before = set(changes.voters_of(cluster))
    name = client.get(group.core("persistentvolumeclaims", f"data-{pod}"))["spec"]["volumeName"]
    path = f"{volumes.VOLUMES}/{name}"
    # The affinity of a volume cannot be changed, so the object is made again.
    spec = client.get(path)["spec"]
    spec["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0]["values"] = ["gone"]
    client.call("DELETE", path)
    client.patch(path, {"metadata": {"finalizers": None}})
    e2e.await_that("the volume to be gone", TIMEOUT, lambda: client.get(path) is None)
    client.apply(path, {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
    group.delete_pod(pod)
    said(checks, "a volume that no node can reach", cluster, "Degraded", "MemberUnreachable", "raftmq.io/replace=true")
    e2e.await_that("a new member", TIMEOUT, lambda: set(changes.voters_of(cluster)) - before)
    cluster.await_ready()
    after = set(changes.voters_of(cluster))
    checks.check(len(after) == 3 and len(after - before) == 1, "its member is replaced without a person", (before, after))


if __name__ == "__main__":
    e2e.main(run)
