#!/usr/bin/env python3
"""install.py: installs and removes everything like a user does, with the real helm.

Lint, install, apply the examples, wait for Ready, send and read a message with the documented commands; `helm test`;
upgrade, also with rights in a single namespace, and roll back; with --remove: delete and uninstall. The RaftCluster
definition, and so every RaftCluster, must survive the removal of the chart.
"""

import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time

import mq
import operators
import rights
from mq import e2e, helm
from rights import CHART, RELEASE

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
EXAMPLE = REPOSITORY / "crds/examples/raftcluster.yaml"
GUIDE = REPOSITORY / "operator/docs/clusters.md"

# Marks the definitions of the chart to which the test upgrades.
NEXT_WORDS = "Of the next release."

# Goal for the time from apply to Ready with images on the node. Unit: seconds.
READY_MEANT = 15
# Its limit against regression: a start must not wait for DNS caches or for a periodic pass. Unit: seconds.
READY_LIMIT = 30

# Goal for all steps of a new user on a new Kubernetes cluster that can pull the images. Unit: seconds.
NEWCOMER_MEANT = 300


def run(checks):
    if "--remove" in sys.argv:
        remove(checks)
        return
    lint = helm("lint", "--strict", CHART)
    checks.check("0 chart(s) failed" in lint, "helm lint --strict", lint)
    check_monitoring(checks)
    check_values(checks)
    # Not during the upgrades: they take rights from operators that still run.
    with rights.enforced():
        name, namespace = install(checks)
    with tempfile.TemporaryDirectory() as folder:
        upgrade(checks, name, namespace, folder)


def install(checks):
    """Installs the chart and the examples; returns name and namespace of the cluster."""
    begin = time.monotonic()
    print(helm("upgrade", "--install", RELEASE, CHART, *options()))
    operators.Installed().await_working()
    checks.check(True, "helm install: both operators are ready")
    name, namespace, seconds = apply_example()
    try_it(checks, begin)
    checks.goal(seconds < READY_MEANT, f"the example is ready within {READY_MEANT} s", f"{seconds:.1f} s")
    checks.check(seconds < READY_LIMIT, f"the example is ready within {READY_LIMIT} s", f"{seconds:.1f} s")
    columns(checks, namespace)
    print(mq.kubectl("explain", "raftclusters.spec.storage"))
    print(mq.kubectl("describe", "raft", name, "--namespace", namespace))
    protected(checks, mq.RaftCluster(namespace, name))
    declare(checks)
    tested(checks, "after the installation")
    lose_leader(checks, mq.RaftCluster(namespace, name))
    return name, namespace


def check_monitoring(checks):
    """Checks that the chart creates objects of the Prometheus operator if their definitions exist, or if told to."""
    of_prometheus = {"PodMonitor", "PrometheusRule"}
    there = [f"--api-versions=monitoring.coreos.com/v1/{kind}" for kind in sorted(of_prometheus)]
    enabled = "--set=metrics.prometheus.enabled="
    for arguments, expected in [
        ([], set()),
        (there, of_prometheus),
        ([f"{enabled}true"], of_prometheus),
        ([*there, f"{enabled}false"], set()),
        (["--set=metrics.dashboards.enabled=true"], {"ConfigMap"}),
    ]:
        text = helm("template", RELEASE, CHART, *arguments)
        found = set(re.findall(r"^kind: (\w+)$", text, re.MULTILINE)) & (of_prometheus | {"ConfigMap"})
        name = f"helm template {' '.join(arguments)}: {' and '.join(sorted(expected)) or 'nothing'} for monitoring"
        checks.check(found == expected, name, found)


def check_values(checks):
    """Checks the effects of other values; unknown ones must be refused."""
    digest = f"sha256:{'0' * 64}"
    text = helm("template", RELEASE, CHART, f"--set=image.digest={digest}", f"--set=brokerImage.digest={digest}")
    operator, broker = f'image: "raftmq-operator@{digest}"', f"--broker-image=raftmq@{digest}"
    checks.check(operator in text and broker in text, "images may be named by digests")
    documents = helm("template", RELEASE, CHART).split("\n---\n")
    definitions = [text for text in documents if "\nkind: CustomResourceDefinition\n" in text]
    names = sorted(re.search(r"^  name: (\S+)$", text, re.MULTILINE)[1] for text in definitions)
    expected = sorted(path.stem for path in operators.CRDS.glob("*.yaml"))
    checks.check(names == expected, "helm upgrades all definitions of crds/, because they are templates", names)
    off = ["rbac.aggregateClusterRoles", "crds.enabled", "deletionProtection"]
    narrow = ["--set=watchNamespaces={shop}", *(f"--set={value}=false" for value in off)]
    kinds = re.findall(r"^kind: (\w+)$", helm("template", RELEASE, CHART, *narrow), re.MULTILINE)
    wide = [kind for kind in kinds if kind.startswith(("Cluster", "Custom", "Validating"))]
    checks.check(kinds and not wide, "with watchNamespaces nothing outside of namespaces is needed", wide)
    openshift = ["--api-versions=security.openshift.io/v1", "--set=crds.enabled=false"]
    text = helm("template", RELEASE, CHART, *openshift)
    checks.check("runAsUser" not in text and "--assigned-users" in text, "on OpenShift no pod names its user")
    text = helm("template", RELEASE, CHART, "--set=enabled=true", "--set=global.team=shop")
    checks.check("kind: Deployment" in text, "it may be a part of another chart, with a condition")
    try:
        refusal = helm("template", RELEASE, CHART, "--set=replicas=3")
    except e2e.Broken as error:
        refusal = str(error)
    checks.check("replicas" in refusal and "kind:" not in refusal, "a value that nobody knows is refused", refusal[:300])


def options():
    """Returns the helm options for the namespace, and for the images if others than the chart's are tested."""
    found = ["--namespace", operators.NAMESPACE, "--create-namespace", "--wait", "--timeout", "3m"]
    for setting in filter(None, os.environ.get("RAFTMQ_HELM_SET", "").split(",")):
        found += ["--set", setting]
    return found


def apply_example():
    """Applies the unmodified example and waits for it; returns (name, namespace, seconds)."""
    begin = time.monotonic()
    mq.kubectl("apply", f"--filename={EXAMPLE}")
    made, user = json.loads(mq.kubectl("get", f"--filename={EXAMPLE}", "--output=json"))["items"]
    name, namespace = made["metadata"]["name"], made["metadata"]["namespace"]
    wait = ["wait", "--for=condition=Ready", f"raftcluster/{name}", "--namespace", namespace]
    try:
        mq.kubectl(*wait, f"--timeout={mq.READY_TIMEOUT}s")
    except e2e.Broken as error:
        shown = mq.kubectl("describe", "raft", name, "--namespace", namespace)
        pods = mq.kubectl("describe", "pods", "--namespace", namespace)
        raise e2e.Broken(f"{error}\n{shown}\n{pods[-6000:]}") from error
    seconds = time.monotonic() - begin
    mq.kubectl("wait", "--for=condition=Ready", f"raftuser/{user['metadata']['name']}", "--timeout=60s")
    return name, namespace, seconds


def try_it(checks, begin):
    """Sends the first message with the documented commands. `begin` is when the new user began."""
    commands = re.findall(r"^(kubectl exec .*)$", GUIDE.read_text(), re.MULTILINE)
    said = [mq.kubectl(*shlex.split(command)[1:]) for command in commands]
    checks.check(len(said) > 1 and "hello" in said[-1], "the first message is sent and read", said)
    seconds = time.monotonic() - begin
    print(f"from helm install to the first message: {seconds:.0f} s (meant: under {NEWCOMER_MEANT} s)")
    checks.check(seconds < NEWCOMER_MEANT, f"a newcomer is done within {NEWCOMER_MEANT} s", f"{seconds:.0f} s")


def lose_leader(checks, cluster):
    """Runs the commands of the README that send a message, delete the leader's pod and read the message."""
    (commands,) = re.findall(r"(?ms)^```sh\n(kubectl exec .*?)^```", (REPOSITORY / "README.md").read_text())
    # The example has users, so its brokers tell a stranger nothing.
    group, former = cluster.group(), cluster.await_ready().status()["groups"][0]["leader"]
    uid = group.pods()[former]["metadata"]["uid"]
    done = subprocess.run(["sh", "-ec", commands], capture_output=True, text=True, timeout=mq.READY_TIMEOUT, check=False)
    is_read = done.returncode == 0 and done.stdout.endswith("\nhello\n")
    checks.check(is_read and former in done.stdout, "README: a message outlasts the leader's pod", done)
    group.await_replaced(former, uid)
    cluster.await_ready()


def columns(checks, namespace):
    """Checks that `kubectl get` has the columns that the guide shows, each with a value."""
    for options in ([], ["--output", "wide"]):
        shown = mq.kubectl("get", "raft", "--namespace", namespace, *options)
        print(shown)
        head, row = (re.split(r" {2,}", line.strip()) for line in shown.splitlines())
        is_documented = re.search(f"^{' +'.join(head)}$", GUIDE.read_text(), re.MULTILINE)
        checks.check(is_documented and len(row) == len(head), f"kubectl get raft {' '.join(options)}".strip(), shown)


def protected(checks, cluster):
    """Tests deletion protection, which is a policy in the chart."""
    cluster.client.patch(cluster.path, {"spec": {"deletionProtection": True}})

    def refusal():
        try:
            cluster.client.call("DELETE", f"{cluster.path}?dryRun=All")
            return None
        except mq.api.ApiError as error:
            return str(error)

    # A policy takes effect shortly after its creation.
    said = e2e.await_that("a deletion to be refused", 30, refusal)
    checks.check("spec.deletionProtection" in said, "a protected cluster cannot be deleted", said)
    cluster.client.patch(cluster.path, {"spec": {"deletionProtection": False}})
    checks.check(refusal() is None, "and can be when it is not protected any more", refusal())


def tested(checks, when):
    """Runs the chart's own test."""
    said = helm("test", RELEASE, "--namespace", operators.NAMESPACE, "--timeout", "2m")
    checks.check("Succeeded" in said, f"helm test: {when}", said)


def declare(checks):
    """Applies the examples of a topic and a consumer group; the operators have only the rights that the chart gives
    them."""
    finalizer = "--for=jsonpath={.metadata.finalizers[0]}=raftmq.io/delete-at-brokers"
    for kind in ("topic", "group"):
        example = f"--filename={EXAMPLE.with_name(f'raft{kind}.yaml')}"
        mq.kubectl("apply", example)
        mq.kubectl("wait", "--for=condition=Ready", example, "--timeout=60s")
        mq.kubectl("patch", example, "--type=merge", '--patch={"spec": {"deletionPolicy": "Delete"}}')
        mq.kubectl("wait", finalizer, example, "--timeout=60s")
        mq.kubectl("delete", example, "--timeout=60s")
        checks.check(True, f"the example of a {kind} is ready, and goes with what it declares")


def next_chart(folder):
    """Returns a copy of the chart in which the definition of RaftCluster differs."""
    chart = shutil.copytree(CHART, pathlib.Path(folder, CHART.name))
    definition = chart / "files/raftclusters.raftmq.io.yaml"
    text = definition.read_text()
    definition.write_text(re.sub(r"^( +description: )(?=[A-Z])", rf"\1{NEXT_WORDS} ", text, count=1, flags=re.MULTILINE))
    return chart


def upgrade(checks, name, namespace, folder):
    """Upgrades and rolls back the chart, which must not restart any broker. The upgrade with rights in a single
    namespace must work there."""
    before = pods(namespace)
    cluster = mq.RaftCluster(namespace, name)
    for what, chart, setting in (
        ("another release", next_chart(folder), "podAnnotations.test=upgrade"),
        ("rights in one namespace only", CHART, f"watchNamespaces={{{namespace}}}"),
    ):
        helm("upgrade", RELEASE, chart, *options(), "--set", setting)
        operators.Installed().await_working()
        is_next = NEXT_WORDS in mq.kubectl("get", "crd", "raftclusters.raftmq.io", "--output=json")
        checks.check(is_next == (chart != CHART), f"helm upgrade installs the definitions of its chart: {what}", is_next)
        tested(checks, what)
        cluster.client.patch(cluster.path, {"spec": {"config": {"fileReservedTime": str(60 + len(what))}}})
        cluster.await_ready()
        checks.check(pods(namespace) == before, f"helm upgrade leaves the brokers alone: {what}", pods(namespace))
    helm("rollback", RELEASE, "--namespace", operators.NAMESPACE, "--wait", "--timeout", "3m")
    operators.Installed().await_working()
    cluster.client.patch(cluster.path, {"spec": {"config": None}})
    cluster.await_ready()
    checks.check(pods(namespace) == before, "helm rollback leaves the brokers alone", pods(namespace))


def pods(namespace):
    """Returns name, uid and restarts of the pods in a namespace."""
    found = json.loads(mq.kubectl("get", "pods", "--namespace", namespace, "--output=json"))["items"]
    return sorted(
        (pod["metadata"]["name"], pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"])
        for pod in found
    )


def remove(checks):
    """Uninstalls the chart while the example exists, then deletes the example."""
    made, user = json.loads(mq.kubectl("get", f"--filename={EXAMPLE}", "--output=json"))["items"]
    namespace = made["metadata"]["namespace"]
    before = pods(namespace)
    # As the chart's notes say, because it has a finalizer.
    mq.kubectl("delete", "raftuser", user["metadata"]["name"], "--timeout=60s")
    helm("uninstall", RELEASE, "--namespace", operators.NAMESPACE, "--wait")
    e2e.await_that("the operators to be gone", mq.GONE_TIMEOUT, lambda: not operators.Installed().pods())
    kept = mq.kubectl("get", "crd", "raftclusters.raftmq.io", "--output=name").strip()
    checks.check(kept != "", "helm uninstall keeps the definition of RaftCluster")
    checks.check(pods(namespace) == before, "helm uninstall leaves the brokers alone", pods(namespace))
    mq.kubectl("delete", f"--filename={EXAMPLE}", "--ignore-not-found", "--timeout=60s")

    def is_gone():
        return not json.loads(mq.kubectl("get", "pods", "--namespace", namespace, "--output=json"))["items"]

    e2e.await_that("the brokers to be gone", mq.GONE_TIMEOUT, is_gone)
    checks.check(True, "without an operator the example can still be deleted, and its pods go")


if __name__ == "__main__":
    e2e.main(run)
