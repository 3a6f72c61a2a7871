#!/usr/bin/env python3
"""platform_rules.py [CASE...]: the chart and a cluster under the rules of a shared platform. Runs only in the bed.

chart      the API server accepts the chart as Flux packages it, and refuses to delete the definitions
admission  no broker is stopped whose replacement a quota, a LimitRange or Pod Security would refuse
tenant     required labels, forbidden disruption budgets, `null` in podTemplate, and another DNS domain
later      edits that take room in a quota in other ways, and a label that is required only after the cluster was made
"""

import base64
import contextlib
import json
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

import mq
import operators
import plugin
import rights
from changes import patch
from moves import CALM
from mq import e2e
from truth import SAID, await_said
from volumes import OTHER_CLASS

Object = dict[str, Any]

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
DOMAIN = "k8s.example"
# What three pods request by default.
REQUESTED = "816Mi"

KINDS = (
    "serviceaccounts,services,endpoints,endpointslices,configmaps,secrets,networkpolicies,poddisruptionbudgets,"
    "statefulsets,pods,persistentvolumeclaims"
)


def run(checks: e2e.Checks) -> None:
    cases = {"chart": chart, "admission": admission, "later": later, "tenant": tenant}
    os.environ["RAFTMQ_CLUSTER_DOMAIN"] = DOMAIN
    with operators.running():
        for name in sys.argv[1:] or cases:
            cluster = mq.RaftCluster(f"rules-{name}", "orders")
            mq.delete_namespace(cluster.client, cluster.namespace)
            mq.make_namespace(cluster.client, cluster.namespace)
            cases[name](checks, cluster)
            cluster.client.call("DELETE", f"/api/v1/namespaces/{cluster.namespace}")


@contextlib.contextmanager
def applied(manifest: str) -> Iterator[None]:
    mq.kubectl("apply", "--filename=-", text=manifest)
    try:
        yield
    finally:
        mq.kubectl("delete", "--filename=-", text=manifest)


def refusal(client: mq.api.Api, *request: object) -> str:
    try:
        client.call(*request)
    except mq.api.ApiError as error:
        return str(error)
    return ""


def chart(checks: e2e.Checks, cluster: mq.RaftCluster) -> None:
    client = cluster.client
    mq.make_namespace(client, "4711")
    values = {
        "watchNamespaces": ["4711"],
        "nameOverride": "true",
        "fullnameOverride": "flux",
        "serviceAccount": {"create": False, "name": "default"},
        "crds": {"enabled": False},
        "metrics": {"dashboards": {"enabled": True}},
        "commonLabels": {"team": "mq", "app.kubernetes.io/managed-by": "platform", "app.kubernetes.io/name": "other"},
        "podLabels": {"team": "pods", "app.kubernetes.io/instance": "other"},
        "podAnnotations": {"proxy": "off"},
    }
    with tempfile.TemporaryDirectory() as folder:
        mq.helm("package", rights.CHART, f"--version=0.2.0+{'0123456789ab' * 5}", f"--destination={folder}")
        (package,) = pathlib.Path(folder).iterdir()
        settings = [f"--set-json={key}={json.dumps(value)}" for key, value in values.items()]
        manifest = mq.helm("template", "1", package, "--namespace=4711", *settings)
        pathlib.Path(folder, "all.yaml").write_text(manifest)
        pathlib.Path(folder, "kustomization.yaml").write_text("resources: [all.yaml]")
        made = json.loads(mq.kubectl("apply", "--dry-run=server", f"--kustomize={folder}", "--output=json"))["items"]
    bare = [one["metadata"]["name"] for one in made if "team" not in one["metadata"]["labels"]]
    checks.check(made and not bare, "every object of a chart from Flux is accepted, with the common labels", bare)
    (pod,) = [one["metadata"] for one in made if one["kind"] == "Pod"]
    found = (pod["labels"]["team"], pod["labels"]["app.kubernetes.io/name"], pod["annotations"]["proxy"])
    checks.check(
        found == ("pods", "true-check", "off"), "the pod of helm test has those of pods, and its own name", found
    )
    client.call("DELETE", "/api/v1/namespaces/4711")

    with applied(mq.helm("template", "rules", rights.CHART, "--show-only=templates/deletion.yaml")):
        path = f"{DEFINITIONS}/raftclusters.raftmq.io"
        said = e2e.await_that("the policy to hold", SAID, lambda: refusal(client, "DELETE", f"{path}?dryRun=All"))
        checks.check("raftmq.io/allow-deletion" in said, "the definition of RaftCluster cannot be deleted", said)
        said = refusal(client, "DELETE", f"{DEFINITIONS}?dryRun=All&fieldSelector=metadata.name%3Draftusers.raftmq.io")
        checks.check("raftmq.io/allow-deletion" in said, "nor can another one, as part of a collection", said)
        client.patch(path, {"metadata": {"annotations": {"raftmq.io/allow-deletion": "true"}}})
        said = refusal(client, "DELETE", f"{path}?dryRun=All")
        checks.check(not said, "with the annotation it can", said)
        client.patch(path, {"metadata": {"annotations": {"raftmq.io/allow-deletion": None}}})


def named(kind: str, name: str, spec: Object, version: str = "v1") -> Object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def set_quota(cluster: mq.RaftCluster, hard: dict[str, str]) -> None:
    path = f"/api/v1/namespaces/{cluster.namespace}/resourcequotas/team"
    cluster.client.apply(path, named("ResourceQuota", "team", {"hard": hard}))
    e2e.await_that(
        "the quota to be counted", SAID, lambda: cluster.client.get(path).get("status", {}).get("hard") == hard
    )


def of_broker(**fields: object) -> Object:
    return {"podTemplate": {"spec": {"containers": [{"name": "broker", **fields}]}}}


def uids(cluster: mq.RaftCluster) -> set[str]:
    """Returns those of the pods and claims that are not being deleted."""
    found = listed(cluster, "pods,persistentvolumeclaims")
    return {one["metadata"]["uid"] for one in found if "deletionTimestamp" not in one["metadata"]}


def listed(cluster: mq.RaftCluster, kinds: str) -> list[Object]:
    of_cluster = [f"--namespace={cluster.namespace}", f"--selector=raftmq.io/cluster={cluster.name}"]
    return json.loads(mq.kubectl("get", kinds, *of_cluster, "--output=json"))["items"]


def stays(checks: e2e.Checks, cluster: mq.RaftCluster, what: str, spec: Object, *words: str) -> None:
    """Checks that a change is held back with these words, and costs neither a pod nor a claim."""
    before = uids(cluster)
    patch(cluster, spec)
    ok, shown = await_said(cluster, "Ready", "False", "WriteRefused", "no broker is stopped", *words, seconds=2 * SAID)
    checks.check(ok and before <= uids(cluster), f"{what} stops no broker, and the status says why", shown)
    print(f"  {cluster.condition('Degraded').get('message')}", flush=True)


@contextlib.contextmanager
def without_dry_runs(client: mq.api.Api) -> Iterator[None]:
    """Gives the operators the role of an earlier release."""
    path = f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{rights.NAMESPACE}:{rights.RELEASE}?fieldManager=kubectl"
    rules = client.get(path)["rules"]
    client.patch(
        path, {"rules": [rule for rule in rules if not ("pods" in rule["resources"] and "create" in rule["verbs"])]}
    )
    try:
        yield
    finally:
        client.patch(path, {"rules": rules})


def admission(checks: e2e.Checks, cluster: mq.RaftCluster) -> None:
    client, group = cluster.client, cluster.make(spec=CALM).await_ready().group()
    # Until it counts again, a quota includes pods that a StatefulSet has tried to create twice.
    set_quota(cluster, {"requests.memory": "3Gi"})
    stays(
        checks,
        cluster,
        "a capability",
        of_broker(securityContext={"capabilities": {"add": ["NET_RAW"]}}),
        "PodSecurity",
    )
    limits = {"limits": [{"type": "Container", "max": {"memory": "2Gi"}}]}
    client.apply(group.core("limitranges", "team"), named("LimitRange", "team", limits))
    stays(
        checks,
        cluster,
        "a limit above a LimitRange",
        of_broker(resources={"limits": {"memory": "4Gi"}}),
        "maximum memory",
    )
    stays(
        checks,
        cluster,
        "a default of a LimitRange",
        of_broker(resources={"requests": {"$patch": "delete"}}),
        "need 6192Mi",
    )

    # Each pod fits by itself.
    stays(
        checks,
        cluster,
        "a request above the quota",
        of_broker(resources={"requests": {"memory": "1Gi"}}),
        "need 3120Mi",
    )
    name = min(group.pods())
    for what, ended in (("a pod that ends", [name]), ("all pods that end", list(group.pods()))):
        before = group.pods()
        for one in ended:
            group.delete_pod(one)
        for one in ended:
            group.await_replaced(one, before[one]["metadata"]["uid"])
        templates = [one["spec"]["template"] for one in listed(cluster, "statefulsets")]
        brokers = [one["spec"]["containers"][0] for one in [*templates, *group.pods().values()]]
        found = {broker["resources"]["requests"]["memory"] for broker in brokers}
        checks.check(found == {"256Mi"}, f"the old template holds for {what} meanwhile", found)
    patch(cluster, {"podTemplate": None})
    cluster.await_ready()

    set_quota(cluster, {"requests.memory": "800Mi"})
    stays(checks, cluster, "a restart under a lowered quota", {"restartedAt": "1"}, "uses 816Mi")
    with plugin.installed():
        for command in (["restart", name], ["replace", name]):
            arguments = ["kubectl", "raft", *command, "--yes", f"--namespace={cluster.namespace}"]
            done = subprocess.run(arguments, capture_output=True, text=True, check=False, timeout=SAID)
            checks.check(
                done.returncode and "exceeded quota" in done.stderr, f"nor does kubectl raft {command[0]}", done
            )
    with without_dry_runs(client):
        stays(
            checks, cluster, "a missing right", {"restartedAt": "2"}, "it is unknown", 'cannot create resource "pods"'
        )
    before = {pod["metadata"]["uid"] for pod in group.pods().values()}
    set_quota(cluster, {"requests.memory": REQUESTED, "pods": "3"})
    cluster.await_ready(2 * mq.READY_TIMEOUT)
    checks.check(not before & uids(cluster), "a quota without any room to spare allows a restart")

    # The spare fits, and no second claim.
    set_quota(cluster, {f"{OTHER_CLASS}.storageclass.storage.k8s.io/requests.storage": "1Gi"})
    stays(checks, cluster, "a move to a class without room", {"storage": {"storageClassName": OTHER_CLASS}}, "need 2Gi")
    before = uids(cluster)
    patch(cluster, {"admissionCheck": False})
    e2e.await_that("a broker to be replaced", mq.READY_TIMEOUT, lambda: before - uids(cluster))
    checks.check(True, "admissionCheck: false lets it go on")


def label_policy(namespace: str) -> str:
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": KINDS.split(",")}
    policy = {
        "matchConstraints": {
            "resourceRules": [rule],
            "objectSelector": {"matchLabels": {"raftmq.io/cluster": "orders"}},
        },
        "validations": [
            {"expression": "'cost-center' in object.metadata.labels", "message": "cost-center is required"}
        ],
    }
    where = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}
    binding = {"policyName": namespace, "validationActions": ["Deny"], "matchResources": where}
    version = "admissionregistration.k8s.io/v1"
    specs = {"ValidatingAdmissionPolicy": policy, "ValidatingAdmissionPolicyBinding": binding}
    return "\n".join(json.dumps(named(kind, namespace, spec, version)) for kind, spec in specs.items())


def differing(cluster: mq.RaftCluster, labels: Object, annotations: Object) -> list[str]:
    """Returns the objects that lack one of these entries, or have one whose value here is None."""

    def differs(one: Object) -> bool:
        metadata = one["metadata"]
        # Kubernetes gives its own slices the labels of their Service, but no annotations.
        is_copy = metadata["labels"].get("endpointslice.kubernetes.io/managed-by", "").endswith("k8s.io")
        wanted = {"labels": labels, "annotations": {} if is_copy else annotations}
        return any(metadata.get(kind, {}).get(key) != value for kind in wanted for key, value in wanted[kind].items())

    return [f"{one['kind']} {one['metadata']['name']}" for one in listed(cluster, KINDS) if differs(one)]


def inherits(checks: e2e.Checks, cluster: mq.RaftCluster, what: str, labels: Object, annotations: Object) -> None:
    with contextlib.suppress(e2e.Broken):
        e2e.await_that(what, 3 * SAID, lambda: not differing(cluster, labels, annotations))
    checks.check(not (left := differing(cluster, labels, annotations)), what, left)


def await_label_policy(cluster: mq.RaftCluster) -> None:
    probe = {"metadata": {"name": "probe", "labels": {"raftmq.io/cluster": "orders"}}}
    request = ("POST", f"/api/v1/namespaces/{cluster.namespace}/configmaps?dryRun=All", probe)
    e2e.await_that("the policy to hold", SAID, lambda: refusal(cluster.client, *request))


def later(checks: e2e.Checks, cluster: mq.RaftCluster) -> None:
    priority = {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 9}
    urgent = {"podTemplate": {"spec": {"priorityClassName": "high"}}}
    with applied(json.dumps(priority)):
        group = cluster.make(spec={**CALM, **urgent}).await_ready().group()
        others = {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "NotIn", "values": ["high"]}]}
        path = group.core("resourcequotas", "others")
        cluster.client.apply(path, named("ResourceQuota", "others", {"hard": {"pods": "0"}, "scopeSelector": others}))
        e2e.await_that("the quota to be counted", SAID, lambda: cluster.client.get(path).get("status", {}).get("used"))
        stays(checks, cluster, "leaving a priority class for a full quota", {"podTemplate": None}, "others")
        patch(cluster, urgent)
        cluster.await_ready()

        with applied(label_policy(cluster.namespace)):
            await_label_policy(cluster)
            labels = {"cost-center": "shop"}
            patch(cluster, {"inheritedMetadata": {"labels": labels}})
            cluster.await_ready(2 * mq.READY_TIMEOUT)
            inherits(checks, cluster, "a label that is required later reaches every object", labels, {})

        set_quota(cluster, {"requests.memory": "1700Mi"})
        groups = [{"name": "broker-a"}, {"name": "broker-b"}]
        larger = {"groups": groups, **of_broker(resources={"requests": {"memory": "400Mi"}})}
        stays(checks, cluster, "an edit that also adds a group, which takes the room,", larger, "team")


def tenant(checks: e2e.Checks, cluster: mq.RaftCluster) -> None:
    client, namespace = cluster.client, cluster.namespace
    labels, annotations = {"cost-center": "shop", "app.kubernetes.io/part-of": "shop"}, {"owner": "me@shop.example"}
    spec = {**CALM, "tls": {}, "auth": {}, "networkPolicy": {}, "listeners": [{"name": "outside", "type": "NodePort"}]}
    spec |= {"inheritedMetadata": {"labels": labels, "annotations": annotations}, **of_broker(livenessProbe=None)}
    set_quota(cluster, {"count/poddisruptionbudgets.policy": "0"})
    with applied(label_policy(namespace)):
        await_label_policy(cluster)
        group = cluster.make(spec=spec).group()
        ok, shown = await_said(cluster, "Ready", "False", "WriteRefused", "set spec.podDisruptionBudget to false")
        checks.check(ok, "a forbidden budget names the field that turns it off", shown)
        patch(cluster, {"podDisruptionBudget": False})
        cluster.await_ready()
        checks.check(True, "the cluster is ready without budgets, and under a policy that requires a label")

        set_quota(cluster, {"count/poddisruptionbudgets.policy": "1"})
        patch(cluster, {"podDisruptionBudget": True})
        user = named("RaftUser", "shop", {"clusterRef": {"name": cluster.name}}, "raftmq.io/v1alpha1")
        client.apply(f"{mq.RESOURCES}/{namespace}/raftusers/shop", user)
        e2e.await_that("the Secret of a user", SAID, lambda: client.get(group.core("secrets", "shop")))
        e2e.await_that("the budget", SAID, lambda: listed(cluster, "poddisruptionbudgets"))
        kinds = {one["kind"] for one in listed(cluster, KINDS)}
        checks.check(len(kinds) == len(KINDS.split(",")), "the cluster has objects of every kind", kinds)
        inherits(checks, cluster, "each inherits the labels and annotations", labels, annotations)
        data = listed(cluster, "secrets,persistentvolumeclaims")
        options = {one["metadata"]["annotations"].get("argocd.argoproj.io/sync-options") for one in data}
        checks.check(options == {"Prune=false,Delete=false"}, "Argo CD may prune no claim and no Secret", options)
        brokers = [pod["spec"]["containers"][0] for pod in group.pods().values()]
        checks.check(all("livenessProbe" not in one for one in brokers), "null in podTemplate removes a field", brokers)
        pem = base64.b64decode(client.get(group.core("secrets", "orders-broker-tls"))["data"]["tls.crt"])
        names = ssl.PEM_cert_to_DER_cert(pem.decode()).decode("latin-1")
        is_named = f"orders-namesrv.{namespace}.svc.{DOMAIN}" in names and "cluster.local" not in names
        checks.check(is_named, "the certificate names the DNS domain of the Kubernetes cluster", pem)

        labels, annotations = {"cost-center": "sales", "app.kubernetes.io/part-of": None}, {"owner": None}
        patch(
            cluster, {"inheritedMetadata": {"labels": labels, "annotations": annotations}, "podDisruptionBudget": False}
        )
        cluster.await_ready(2 * mq.READY_TIMEOUT)
        inherits(checks, cluster, "each follows when one is changed or removed", labels, annotations)
        checks.check(not listed(cluster, "poddisruptionbudgets"), "a budget that is turned off is deleted")
    patch(cluster, {"inheritedMetadata": {"labels": {"argocd.argoproj.io/instance": "shop"}}})
    ok, shown = await_said(cluster, "Ready", "False", "InvalidSpec", "would prune")
    checks.check(ok, "the label by which Argo CD tracks cannot be inherited", shown)


if __name__ == "__main__":
    e2e.main(run)
