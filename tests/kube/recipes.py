#!/usr/bin/env python3
"""recipes.py: the API server accepts the chart, and the recipes of integrations.md work as far as that can be shown
without their products. Runs only in the bed."""

import json
import re
import subprocess

import yaml

import mq
import operators
from application import APPLIED, Resource, User, leader_address, send_once
from changes import patch
from mq import e2e

# isort: split
import remoting

NAMESPACE, TOPIC = "recipes", "paid"
CHART = e2e.REPOSITORY / "charts/raftmq-operator"
PAGE = (e2e.REPOSITORY / "operator/docs/integrations.md").read_text()
ARGO, FLUX, VELERO, MESH, KEDA = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL))
ADMISSION = "admissionregistration.k8s.io/v1"


def run(checks):
    keda(checks)
    with operators.running() as both:
        chart(checks, both.client)
        mq.delete_namespace(both.client, NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec={"tls": {}, "auth": {}, **MESH["spec"]}).await_ready()
        pod = next(iter(cluster.group().pods().values()))["metadata"]
        for kind, entries in MESH["spec"]["podTemplate"]["metadata"].items():
            checks.check(entries.items() <= pod[kind].items(), f"pods have the {kind} for meshes")
        velero(checks, cluster)
        health(checks, cluster)
        mq.delete_namespace(both.client, NAMESPACE)


def chart(checks, client):
    version = client.get("/version")["gitVersion"]
    options = [f"--kube-version={version}", "--no-hooks", f"--namespace={operators.NAMESPACE}"]
    manifest = mq.helm("template", CHART, *options)
    answer = mq.kubectl("apply", "--server-side", "--dry-run=server", "--filename=-", text=manifest)
    checks.check("validatingadmissionpolicy" in answer, f"Kubernetes {version} accepts the chart", answer)


def keda(checks):
    """Two broker names add up, and two leaders of one do not."""
    labels = 'raftmq_cluster="orders", group="billing", topic="paid"'
    series = [
        {"series": f'raftmq_group_lag_messages{{{labels}, broker="{pod[0]}", instance="{pod}"}}', "values": "700x3"}
        for pod in ("a0", "a1", "b0")
    ]
    query = KEDA["spec"]["triggers"][0]["metadata"]["query"]
    expected = {"expr": query, "eval_time": "2m", "exp_samples": [{"labels": "{}", "value": 1400}]}
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [expected]}
    with e2e.temporary_folder() as folder:
        path = folder / "test.yaml"
        path.write_text(json.dumps({"rule_files": [str(CHART / "files/monitoring/brokers.yaml")], "tests": [test]}))
        done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
    checks.check(done.returncode == 0, "KEDA's query returns the lag", done.stdout + done.stderr)


def velero(checks, cluster):
    topic = Resource(cluster, "RaftTopic", TOPIC).await_reason()
    user = User(cluster, "shop", super=True).await_reason()
    security = user.security()
    send_once(cluster.group(), TOPIC, **security)
    kinds = ["secrets", "serviceaccounts", "configmaps", "services", "raftclusters", "rafttopics", "raftusers"]
    kinds = ",".join(kind for kind in kinds if kind not in VELERO["spec"]["excludedResources"])
    backup = json.loads(mq.kubectl("get", kinds, "--output=json", "--namespace", NAMESPACE))
    for item in backup["items"]:
        item.pop("status", None)
        item["metadata"] = {key: item["metadata"].get(key) for key in ("name", "namespace", "labels", "annotations")}
    cluster.delete()
    user.delete().await_gone()
    topic.delete().await_gone()
    left = ["get", "pods,secrets,services", "--output=name", "--namespace", NAMESPACE]
    e2e.await_that("only the claims to be left", APPLIED, lambda: not mq.kubectl(*left))
    mq.kubectl("apply", "--filename=-", text=json.dumps(backup))
    cluster.await_ready()
    user.await_reason()
    e2e.await_that("the old key and CA to work", APPLIED, lambda: send_once(cluster.group(), TOPIC, **security) == 0)
    end = remoting.queue_bounds(leader_address(cluster.group()), TOPIC, 0, **security)[1]
    checks.check(end >= 2, "a restored cluster has its messages, its CA and its user", end)


def health(checks, cluster):
    lane = {"base": "missing", "mark": {"property": "env", "value": "gray"}}
    for name, spec, reason, expected in [
        ("plain", {}, "Applied", "Healthy"),
        ("gray", {"lane": lane}, "LaneRefused", "Progressing"),
    ]:
        group = Resource(cluster, "RaftGroup", name, **spec).await_reason(reason)
        checks.check(argo(cluster.client.get(group.path)) == expected, f"a RaftGroup with {reason} is {expected}")
        group.delete().await_gone()
    install_flux_policy(cluster.client)
    for spec, reason, expected in [
        ({"podTemplate": {"spec": {"misspelt": 1}}}, "InvalidSpec", ("Degraded", False)),
        ({"podTemplate": {"spec": None}}, "AllMembersReady", ("Healthy", True)),
        ({"hibernate": True}, "Hibernated", ("Suspended", True)),
    ]:
        unseen = cluster.client.patch(f"{cluster.path}?dryRun=All", {"spec": spec})
        checks.check(argo(unseen) == "Progressing", "a change that the operator has not seen is in progress")
        patch(cluster, spec)
        e2e.await_that(reason, APPLIED, lambda reason=reason: cluster.condition("Ready")["reason"] == reason)
        e2e.await_that(f"{expected}", APPLIED, lambda pair=expected: (argo(cluster.resource()), flux(cluster)) == pair)
    mq.kubectl("delete", "validatingadmissionpolicy,validatingadmissionpolicybinding", "flux")


def lua(value):
    if isinstance(value, list):
        value = dict(enumerate(value, 1))
    if isinstance(value, dict):
        return "{" + ",".join(f"[{lua(key)}]={lua(item)}" for key, item in value.items()) + "}"
    return json.dumps(value)


def argo(resource):
    script = ARGO["data"][f"resource.customizations.health.raftmq.io_{resource['kind']}"]
    program = f"obj = {lua(resource)}\nio.write((function() {script} end)().status)"
    return subprocess.check_output(["lua5.1", "-"], input=program, text=True)


def install_flux_policy(client):
    """Makes the API server refuse the label `flux` on a cluster for which Flux's expression is false."""
    expression = re.sub(r"(?<!\.)\b(status|metadata)\.", r"object.\1.", FLUX["spec"]["healthCheckExprs"][0]["current"])
    rule = {"apiGroups": ["raftmq.io"], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["raftclusters"]}
    match = {"resourceRules": [rule], "objectSelector": {"matchLabels": {"flux": "asks"}}}
    for kind, plural, spec in [
        ("Policy", "policies", {"matchConstraints": match, "validations": [{"expression": expression}]}),
        ("PolicyBinding", "policybindings", {"policyName": "flux", "validationActions": ["Deny"]}),
    ]:
        head = {"apiVersion": ADMISSION, "kind": f"ValidatingAdmission{kind}", "metadata": {"name": "flux"}}
        client.apply(f"/apis/{ADMISSION}/validatingadmission{plural}/flux", {**head, "spec": spec})


def flux(cluster):
    try:
        cluster.client.patch(f"{cluster.path}?dryRun=All", {"metadata": {"labels": {"flux": "asks"}}})
    except mq.api.ApiError:
        return False
    return True


if __name__ == "__main__":
    e2e.main(run)
