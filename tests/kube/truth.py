#!/usr/bin/env python3
"""truth.py: the status must be true when something is wrong that the operator cannot repair.

Cases: a write that the API server refuses; a specification that cannot be applied; a StatefulSet and its pods that are
being deleted; the claim of another cluster. The status must report each, and clear it when its cause is gone. A new resource over the claims of one
with more replicas must take over the group and shrink it. Operators of another installation must not interfere. When
the first group has lost its quorum, its brokers must still serve the names of the others.
"""

import contextlib
import json
import time

import lifecycle
import mq
import operators
import slaves
from mq import e2e

import remoting  # beside cluster.py of e2e

NAMESPACE = "truth"
# Timeout for the status to report a problem. The operator retries a refused write within seconds at first. Unit:
# seconds.
SAID = 60

# How long two installations of the operator watch the same cluster. Unit: seconds.
TOGETHER = 20

# How long refused writes are counted, and how many two operators may try in that time: each doubles its pause from 20 ms
# to 5 s. Unit of the first: seconds.
WATCHED = 10
TRIES_MAX = 20

CLUSTER_INFO = 106


def run(checks):
    client = mq.api.Api()
    with operators.running() as both:
        mq.delete_namespace(client, NAMESPACE)
        mq.make_namespace(client, NAMESPACE)
        refused(checks, client)
        cluster = mq.RaftCluster(NAMESPACE, "orders")
        unpublished(checks, client, cluster)
        invalid(checks, client, cluster)
        unlabelled(checks, client, cluster)
        terminating(checks, client, cluster)
        fewer(checks, cluster)
        rival(checks, client, both)
        events(checks, client)
        clash(checks, cluster)
        names(checks)
        mq.delete_namespace(client, NAMESPACE)


def await_said(cluster, kind, status, reason, *words, seconds=SAID):
    """Waits until a condition has this status and reason and its message contains these words; returns the message."""

    def said():
        condition = cluster.condition(kind)
        is_said = condition.get("status") == status and condition.get("reason") == reason
        return is_said and all(word in condition["message"] for word in words)

    try:
        e2e.await_that(f"{kind}={status}/{reason}", seconds, said)
    except e2e.Broken:
        pass
    return said(), json.dumps(cluster.status().get("conditions"))


POLICIES = "/apis/admissionregistration.k8s.io/v1"
REFUSAL = "no object of this name on a Friday"


@contextlib.contextmanager
def forbidden(client, group, resource, name):
    """Lets a policy of the cluster forbid every write of one object, for the duration of the context."""
    rule = {"apiGroups": [group], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": [resource]}
    policy = {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": "raftmq-truth"},
        "spec": {
            "matchConstraints": {"resourceRules": [rule]},
            "validations": [{"expression": f"object.metadata.name != '{name}'", "message": REFUSAL}],
        },
    }
    binding = {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingAdmissionPolicyBinding",
        "metadata": {"name": "raftmq-truth"},
        "spec": {
            "policyName": "raftmq-truth",
            "validationActions": ["Deny"],
            "matchResources": {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}}},
        },
    }
    paths = [f"{POLICIES}/validatingadmissionpolicies/raftmq-truth", f"{POLICIES}/validatingadmissionpolicybindings/raftmq-truth"]
    try:
        client.apply(paths[0], policy)
        client.apply(paths[1], binding)
        yield
    finally:
        for path in reversed(paths):
            client.call("DELETE", path)


def await_refusal(write):
    """Waits until the policy is in force, which takes a moment."""

    def is_refused():
        try:
            write()
        except mq.api.ApiError as refusal:
            return REFUSAL in str(refusal)
        return False

    e2e.await_that("the policy to hold", SAID, is_refused)


def refused(checks, client):
    """Forbids one of the Services."""
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "orders-namesrv"}, "spec": {"ports": [{"port": 1}]}}
    with forbidden(client, "", "services", "orders-namesrv"):
        await_refusal(lambda: client.call("POST", f"/api/v1/namespaces/{NAMESPACE}/services?dryRun=All", service))
        cluster = mq.RaftCluster(NAMESPACE, "orders").make()
        ok, shown = await_said(cluster, "Ready", "False", "WriteRefused", REFUSAL, "orders-namesrv")
        checks.check(ok, "a refused write is said in the words of the API server", shown)
        e2e.await_that("the other objects", SAID, lambda: cluster.status()["summary"]["members"] == "3/3")
        ok, shown = await_said(cluster, "Available", "True", "LeadersPublished")
        checks.check(ok, "what is not refused is there: the group serves", shown)
    cluster.await_ready()
    checks.check(True, "when it is allowed the cluster gets ready by itself")


def unpublished(checks, client, cluster):
    """Forbids the slice of the leader Service, and lets another broker lead."""
    group = cluster.group()
    name = f"{group.leader_service}-ipv4"
    path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices/{name}"
    with forbidden(client, "discovery.k8s.io", "endpointslices", name):
        await_refusal(lambda: client.patch(f"{path}?dryRun=All", {"metadata": {"labels": {"tried": "true"}}}))
        group.delete_pod(group.await_leader())
        ok, shown = await_said(cluster, "Available", "False", "LeaderNotPublished", REFUSAL)
        checks.check(ok, "a leader that may not be published is said in the words of the API server", shown)
        lines = len(lifecycle.audited())
        time.sleep(WATCHED)
        tries = sum(line["objectRef"].get("name") == name for line in lifecycle.writes_but_leases(lines))
        checks.check(0 < tries <= TRIES_MAX, f"operators back off: {tries} attempts in {WATCHED} s", tries)
    cluster.await_ready()


def invalid(checks, client, cluster):
    """Sets a misspelt field in the pod template."""
    template = {"spec": {"podTemplate": {"spec": {"toleration": [{"operator": "Exists"}]}}}}
    client.patch(cluster.path, template)
    words = "spec.podTemplate.spec.toleration"
    ok, shown = await_said(cluster, "Ready", "False", "InvalidSpec", words)
    checks.check(ok, f"a misspelt field is named: {words}", shown)
    service = f"/api/v1/namespaces/{NAMESPACE}/services/orders-broker-a-peers"
    uid = client.get(service)["metadata"]["uid"]
    client.call("DELETE", service)

    def is_back():
        found = client.get(service)
        return found and found["metadata"]["uid"] != uid

    e2e.await_that("the Service to be back", SAID, is_back)
    checks.check(True, "what is deleted meanwhile is made again as it was asked for before")
    checks.check(cluster.condition("Available").get("status") == "True", "clients are served", shown)
    client.patch(cluster.path, {"spec": {"paused": True}})
    ok, shown = await_said(cluster, "Paused", "True", "Paused")
    checks.check(ok, "it can be paused meanwhile", shown)
    client.patch(cluster.path, {"spec": {"podTemplate": None, "paused": False}})
    cluster.await_ready()


def unlabelled(checks, client, cluster):
    """Removes the labels of a claim: one that a person restores from a snapshot has none."""
    path = cluster.group().core("persistentvolumeclaims", "data-orders-broker-a-1")
    client.patch(path, {"metadata": {"labels": None}})
    labels = e2e.await_that("labels", SAID, lambda: client.get(path)["metadata"].get("labels"))
    checks.check(labels.get("raftmq.io/cluster") == cluster.name, "a claim that was made by hand is adopted", labels)


def terminating(checks, client, cluster):
    """Deletes the StatefulSet without its pods, which then have no owner until it is recreated."""
    path = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/orders-broker-a"
    uids = {name: pod["metadata"]["uid"] for name, pod in cluster.group().pods().items()}
    old = client.get(path)["metadata"]["uid"]
    client.call("DELETE", f"{path}?propagationPolicy=Orphan")

    def taken_over():
        found = client.get(path)
        owners = [
            reference["uid"]
            for pod in cluster.group().pods().values()
            for reference in pod["metadata"].get("ownerReferences", [])
        ]
        return found and found["metadata"]["uid"] != old and owners == [found["metadata"]["uid"]] * len(uids)

    e2e.await_that("a new StatefulSet to take the pods over", SAID, taken_over)
    cluster.await_ready()
    after = {name: pod["metadata"]["uid"] for name, pod in cluster.group().pods().items()}
    checks.check(uids == after, "a new StatefulSet takes the pods over, and the cluster is ready", (uids, after))


def fewer(checks, cluster):
    """Creates a resource with one replica over a group of three voters: two more pods must start so that the group can
    remove their members."""
    cluster.delete()
    cluster.make(replicas=1).await_ready()
    status = cluster.status()
    checks.check(status["summary"]["members"] == "1/1", "a group of three voters becomes one of one", status["summary"])
    pods = sorted(cluster.group().pods())
    checks.check(pods == ["orders-broker-a-0"], "the other pods are gone", pods)


def rival(checks, client, both):
    """Lets an operator of another installation, with another default image, watch the same cluster."""
    both.add("rival", release="rival", RAFTMQ_BROKER_IMAGE="raftmq:other")
    both.await_working()
    lines = len(lifecycle.audited())
    time.sleep(TOGETHER)
    writes = [line["objectRef"] for line in lifecycle.writes_but_leases(lines)]
    writes = [(one["resource"], one.get("name")) for one in writes if one["resource"] != "events"]
    both.remove("rival")
    checks.check(not writes, f"two installations write nothing against each other in {TOGETHER} s", writes[:5])
    path = f"/apis/events.k8s.io/v1/namespaces/{NAMESPACE}/events"
    reasons = {event["reason"] for event in client.get(path)["items"]}
    checks.check("OtherOperator" in reasons, "the second one says that it leaves the cluster to the first", reasons)


def clash(checks, cluster):
    """Creates a cluster whose claim has the name of one that another cluster has left: `orders-broker` with the group
    `a`, after `orders` with `broker-a`."""
    cluster.delete()
    e2e.await_that("its pods to be gone", SAID, lambda: not mq.Group(cluster, "broker-a").pods())
    other = mq.RaftCluster(NAMESPACE, "orders-broker").make(groups=("a",), replicas=1)
    ok, shown = await_said(other, "Ready", "False", "Creating", "CrashLoopBackOff", "broker-a")
    checks.check(ok, "a claim with the data of another cluster is said", shown)
    print(f"  {other.condition('Ready')['message']}")
    claim = other.client.get(other.group().core("persistentvolumeclaims", "data-orders-broker-a-0"))
    labels = claim["metadata"]["labels"]
    checks.check(labels["raftmq.io/cluster"] == cluster.name, "and is not adopted", labels)
    other.delete()


def names(checks):
    """Loses most disks of the first group, whose pods are the name servers."""
    cluster = mq.RaftCluster(NAMESPACE, "bills").make(groups=("broker-a", "broker-b")).await_ready()
    group = cluster.group()
    slaves.lose_disks(group, *sorted(group.pods())[:2])
    e2e.await_that("the lost quorum to be said", SAID, lambda: cluster.condition("Available").get("status") == "False")

    def known():
        connection = remoting.Connection(cluster.name_server())
        try:
            header, body = connection.call(CLUSTER_INFO, {})
        finally:
            connection.close()
        return header["code"] == 0 and "broker-b" in json.loads(body)["brokerAddrTable"]

    def is_served():
        try:
            return known()
        except (OSError, ValueError, remoting.Failed):
            return False

    e2e.await_that("the names of the other group", SAID, is_served)
    answers = [is_served() for _ in range(20)]
    checks.check(all(answers), "names are served when the first group has no quorum", answers)


def events(checks, client):
    """Checks the reported Events."""
    found = client.get(f"/apis/events.k8s.io/v1/namespaces/{NAMESPACE}/events")["items"]
    ours = [event for event in found if event.get("reportingController") == "raftmq-operator"]
    notes = {event["reason"]: event["note"] for event in ours}
    debug = [note for note in notes.values() if "Some(" in note or "Status {" in note]
    wrong = [note for reason, note in notes.items() if reason == "LeaderElected" and "leads in term" not in note]
    checks.check(ours and not debug and not wrong, f"{len(ours)} Events have texts of their own", (debug, wrong))
    for reason, note in sorted(notes.items()):
        print(f"  {reason}: {note[:110]}")


if __name__ == "__main__":
    e2e.main(run)
