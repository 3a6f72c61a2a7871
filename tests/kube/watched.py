#!/usr/bin/env python3
"""watched.py [--faster N] [--shots FOLDER] [--calm SECONDS]: a real Prometheus scrapes operators and brokers.

It finds them through the chart's PodMonitors, and uses the rules of the chart. Two namespaces have a cluster `orders`.
Under traffic, with a killed leader and a roll, every query of every dashboard must return data, and each panel that
depends on the operator must show what happened. Then each alert about the operator must fire for a real cause and name
its cluster, with the times in its rule divided by N; e2e/alerts.py covers the alerts about brokers. --shots saves
pictures of the dashboards.

With --calm, rules and scrape intervals are those of the chart, with traffic, consumers and an occasional roll for that
many seconds. No alert may fire.
"""

import argparse
import contextlib
import datetime
import json
import os
import pathlib
import re
import sys
import threading
import time

import yaml

import mq
import operators
import rights
import traffic as loads
from application import Resource
from mq import e2e

import dashboards  # these two are beside cluster.py of e2e
import prometheus as monitoring

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from grafana import reading
from grafana.reading import Between, Including

NAMESPACE, NEIGHBOUR = "watched", "neighbour"
TOPIC, GROUP = "orders", "billing"

# How much longer than its rule says an alert may take. Unit: seconds.
PATIENCE = 60
# Duration of the traffic before and after a failover, for the dashboards, and the time between two rolls with --calm.
# Unit: seconds.
SHOWN, ROLLED = 45, 900
# The chart's scrape interval for brokers. Unit: seconds.
INTERVAL = 30


def run(checks):
    given = arguments()
    client = mq.api.Api()
    with e2e.temporary_folder() as folder, Targets(client, folder / "pods.json") as pods:
        files = {"brokers.yaml": 1, "operator.yaml": 1 if given.calm else given.faster}
        interval = f"{INTERVAL}s" if given.calm else "1s"
        with monitoring.running(folder, [pods.scrape(), of_operators()], files, interval) as prometheus:
            with operators.running():
                mq.delete_namespace(client, NAMESPACE)
                cluster = mq.RaftCluster(NAMESPACE, "orders").make().await_ready()
                if given.calm:
                    judge_calm(checks, prometheus, cluster, given.calm)
                else:
                    mq.delete_namespace(client, NEIGHBOUR)
                    neighbour = with_archive(mq.RaftCluster(NEIGHBOUR, "orders"))
                    judge_dashboards(checks, prometheus, cluster, given.shots)
                    judge_values(checks, prometheus, cluster, neighbour)
                    judge_alerts(checks, prometheus, cluster, given)
                    judge_missing_pods(checks, prometheus, cluster, neighbour)
                    mq.delete_namespace(client, NEIGHBOUR)
                mq.delete_namespace(client, NAMESPACE)
                begin = time.monotonic()
            if not given.calm:
                told(checks, prometheus, "RaftmqOperatorAway", "both operators end", begin, given.faster)


def arguments():
    """Parses the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--faster", type=float, default=60, help="how many times shorter the times in the rules are")
    parser.add_argument("--shots", type=pathlib.Path, help="folder for pictures of the dashboards")
    parser.add_argument("--calm", type=int, default=0, help="seconds of normal work in which no alert may fire")
    return parser.parse_args()


def monitor(number):
    """Returns (labels of pods, handling of labels) of a PodMonitor in the chart, the latter in Prometheus' own syntax."""
    values = ["--set=metrics.prometheus.enabled=true", "--set=metrics.prometheus.dropClusterLabel=true"]
    manifest = mq.helm("template", rights.RELEASE, rights.CHART, "--show-only=templates/monitoring.yaml", *values)
    spec = [one for one in yaml.safe_load_all(manifest) if one["kind"] == "PodMonitor"][number]["spec"]
    (endpoint,) = spec["podMetricsEndpoints"]

    def rules(field):
        renamed = {"sourceLabels": "source_labels", "targetLabel": "target_label"}
        return [{renamed.get(key, key): value for key, value in rule.items()} for rule in endpoint[field]]

    return spec["selector"]["matchLabels"], {
        "honor_labels": endpoint.get("honorLabels", False),
        "relabel_configs": rules("relabelings"),
        "metric_relabel_configs": rules("metricRelabelings"),
    }


class Targets:
    """Tells Prometheus which brokers exist, with the labels that its Kubernetes discovery would set."""

    def __init__(self, client, path):
        self.client = client
        self.path = path
        labels, self.relabelings = monitor(0)
        selector = "%2C".join(f"{name}%3D{value}" for name, value in labels.items())
        self.pods = f"/api/v1/pods?labelSelector={selector}"
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def __enter__(self):
        self.write([])
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.thread.join()

    def scrape(self):
        """Returns the scrape configuration of the brokers."""
        found = [{"files": [str(self.path)], "refresh_interval": "1s"}]
        return {"job_name": "brokers", "file_sd_configs": found, **self.relabelings}

    def run(self):
        """Updates the targets every second."""
        while not self.stopping.wait(1):
            with contextlib.suppress(OSError, mq.api.ApiError, mq.api.http.client.HTTPException):
                self.write(self.client.get(self.pods)["items"])

    def write(self, pods):
        """Replaces the target file atomically."""
        targets = [target(pod) for pod in pods if pod["status"].get("podIP")]
        written = self.path.with_suffix(".new")
        written.write_text(json.dumps(targets))
        written.rename(self.path)


def target(pod):
    """Returns a broker as a target, with the labels that it has before relabeling."""
    metadata = pod["metadata"]
    labels = {"namespace": metadata["namespace"], "__meta_kubernetes_pod_name": metadata["name"]}
    for name, value in metadata["labels"].items():
        labels[f"__meta_kubernetes_pod_label_{re.sub(r'[^a-zA-Z0-9_]', '_', name)}"] = value
    return {"targets": [f"{pod['status']['podIP']}:{mq.PORT_HTTP}"], "labels": labels}


def of_operators():
    """Returns the scrape configuration of the operators, which are processes here and not pods."""
    _, relabelings = monitor(1)
    targets = []
    for number in range(operators.REPLICAS):
        labels = {
            "namespace": operators.NAMESPACE,
            "__meta_kubernetes_pod_name": f"operator-{number}",
            "__meta_kubernetes_pod_label_app_kubernetes_io_instance": "raftmq-operator",
        }
        targets.append({"targets": [f"127.0.0.1:{operators.PORT + number}"], "labels": labels})
    return {"job_name": "operators", "static_configs": targets, **relabelings}


@contextlib.contextmanager
def work(cluster):
    """Runs a producer, and a consumer group that keeps up; yields the producer's traffic."""
    with loads.traffic(cluster, TOPIC, False) as traffic:
        with e2e.loads(e2e.Consumer([traffic.address], TOPIC, GROUP)):
            yield traffic


def roll(cluster):
    """Restarts all brokers, one after another."""
    at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    cluster.client.patch(cluster.path, {"spec": {"restartedAt": at}})
    cluster.await_ready()


def judge_dashboards(checks, prometheus, cluster, shots):
    """Runs a failover and a roll under traffic, which the dashboards must show."""
    declare("topic", "events")
    declare("group", GROUP)
    group, begin = cluster.group(), time.time()
    with work(cluster):
        # Some undisturbed traffic for the pictures.
        time.sleep(SHOWN)
        for _ in range(2):
            group.await_caught_up()
            former = group.await_leader()
            group.signal(former)
            e2e.await_that("another leader", e2e.LEADER_TIMEOUT, lambda: group.leader() not in (None, former))
        group.await_caught_up()
        roll(cluster)
        time.sleep(SHOWN)
        names = list(dashboards.load())
        missing = dashboards.print_counts(prometheus, names, begin, time.time())
        checks.check(not missing, "every query of every dashboard finds something", missing)
        leaders = prometheus.query(f'raftmq_raft_role{{role="LEADER", namespace="{NAMESPACE}"}} == 1')
        shown = [(labels.get("raftmq_cluster"), labels.get("broker"), labels.get("instance")) for labels, _ in leaders]
        checks.check(shown == [("orders", "broker-a", group.leader())], "the leader has the labels of the chart", shown)
        if shots:
            errors = dashboards.keep_pictures(shots, prometheus, names, begin, time.time())
            checks.check(not errors, "a picture of each dashboard", errors)


def with_archive(cluster):
    """Creates a cluster of two broker names with one broker each, which archive to a volume of their pod."""
    pod = {
        "containers": [{"name": "broker", "volumeMounts": [{"name": "bucket", "mountPath": "/bucket"}]}],
        "volumes": [{"name": "bucket", "emptyDir": {}}],
    }
    spec = {"backup": {"url": "file:///bucket"}, "podTemplate": {"spec": pod}}
    return cluster.make(("broker-a", "broker-b"), 1, spec).await_ready()


def shows(checks, prometheus, board, expected, **variables):
    """Checks the values of panels."""
    found = reading.differences(prometheus, board, expected.copy, **variables)
    where = f"{board} in {variables.get('namespace', 'all namespaces')}"
    checks.check(not found, f"{where} is true: {'; '.join(expected)}", "\n".join(found))


def judge_values(checks, prometheus, cluster, neighbour):
    """Compares the operator's dashboard with two healthy clusters, of which one has just been restarted."""
    backup = Resource(neighbour, "RaftBackup", "once").await_reason("Completed").status()["backups"][0]
    age = time.time() - datetime.datetime.fromisoformat(backup["time"]).timestamp()
    holder = operators.lease_holder(cluster.client, [f"operator-{number}" for number in range(operators.REPLICAS)])
    version = cluster.group().broker_status(cluster.group().await_leader())["version"]
    expected = {
        "Reconciles": {f"{holder} {version}": 1},
        "Clusters not ready": {"": 0},
        "Groups whose leader is not published": {"": 0},
        "Cannot be watched": {"none": 0},
        "Resources not ready": {"none": 0},
        # Neither operator measures it if one publishes the stand-in and the other one the leader.
        "Old leader to new leader, 99 % of an hour": Including({}),
        "What clusters wait for": {},
        "Steps in 5 minutes": Including({"evict": reading.about(3)}),
        "Writes to the API server in 5 minutes": Including({"EndpointSlice": Between(3)}),
        "Failures in 5 minutes": reading.Without("watch:"),
        "Brokers connected": connected(broker_b=1),
        "Time of a reconcile, 99 %": {"": Between(1e-9)},
    }
    checks.check(list(expected) == list(reading.panels("operator")), "every panel of the operator has an expectation")
    shows(checks, prometheus, "operator", expected)
    since = {f"{NEIGHBOUR} orders RaftBackup": Between(age, age + 2 * reading.TIMEOUT)}
    since[f"{NEIGHBOUR} orders archive"] = Between(0, 60)
    shows(checks, prometheus, "cluster", {"Since the last backup": since})
    shows(checks, prometheus, "cluster", {"Since the last backup": {}}, namespace=NAMESPACE)
    labelled = prometheus.ask("series", **{"match[]": '{cluster!=""}'})
    checks.check(labelled == [], "with dropClusterLabel no series has the label cluster", labelled)


def connected(broker_b):
    """Returns the lines of the panel "Brokers connected"."""
    of_neighbour = {f"{NEIGHBOUR} orders broker-a": 1, f"{NEIGHBOUR} orders broker-b": broker_b}
    return {f"{NAMESPACE} orders broker-a": 3, **of_neighbour}


def judge_missing_pods(checks, prometheus, cluster, neighbour):
    """A group whose only pod cannot be replaced has no target in Prometheus, and must be shown nevertheless."""
    mq.kubectl("create", "quota", "full", "--hard=pods=0", f"--namespace={NEIGHBOUR}")
    quota = f"/api/v1/namespaces/{NEIGHBOUR}/resourcequotas/full"
    e2e.await_that("the quota to apply", PATIENCE, lambda: neighbour.client.get(quota).get("status", {}).get("used"))
    mq.kubectl("delete", "pod", "orders-broker-b-0", f"--namespace={NEIGHBOUR}")
    gone = f'absent(up{{namespace="{NEIGHBOUR}", broker="broker-b"}})'
    e2e.await_that("the target to be gone", PATIENCE, lambda: prometheus.query(gone))
    counts = ("Clusters not ready", "Groups whose leader is not published")
    expected = {**dict.fromkeys(counts, {"": 1}), "Brokers connected": connected(broker_b=0)}
    expected["What clusters wait for"] = Including({f"{NEIGHBOUR} orders Available: NoLeader": 1})
    shows(checks, prometheus, "operator", expected)
    shows(checks, prometheus, "operator", dict.fromkeys(counts, {"": 0}), namespace=NAMESPACE)
    leaders = {
        f"{NAMESPACE} orders broker-a: {cluster.group().await_leader()}": 1,
        f"{NEIGHBOUR} orders broker-a: orders-broker-a-0": 1,
        f"{NEIGHBOUR} orders broker-b: nobody": 0,
    }
    shows(checks, prometheus, "cluster", {"Leaders": leaders})


def declare(kind, name, **spec):
    """Creates a RaftTopic or a RaftGroup; returns its path."""
    path = f"{mq.RESOURCES}/{NAMESPACE}/raft{kind}s/{name}"
    body = {
        "apiVersion": "raftmq.io/v1alpha1",
        "kind": f"Raft{kind.capitalize()}",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"clusterRef": {"name": "orders"}, **spec},
    }
    mq.api.Api().apply(path, body)
    return path


def told(checks, prometheus, alert, cause, begin, faster):
    """Waits for an alert; prints what made it fire, and when."""
    lasting = monitoring.patience()[alert]
    wait = PATIENCE + int(lasting[:-1]) * monitoring.MILLISECONDS[lasting[-1]] / 1000 / faster
    took = prometheus.await_firing(alert, wait, begin)
    checks.check(True, f"{alert} fires {took:.1f} s after {cause} (by the rules as they are it has to last {lasting})")


def judge_alerts(checks, prometheus, cluster, given):
    """Tests a configuration that prevents brokers from starting, and a topic that every broker refuses."""
    first = begin = time.monotonic()
    refused = declare("topic", "refused", topicName="TBW102", perm=4)
    told(checks, prometheus, "RaftmqTopicNotReady", "brokers refuse a RaftTopic", begin, given.faster)
    shows(checks, prometheus, "operator", {"Resources not ready": {f"{NAMESPACE} orders RaftTopic": 1}})
    shows(checks, prometheus, "operator", {"Resources not ready": {"none": 0}}, namespace=NEIGHBOUR)
    cluster.client.call("DELETE", refused)
    begin = time.monotonic()
    cluster.client.patch(cluster.path, {"spec": {"config": {"flushDiskType": "NEVER_FLUSH"}}})
    for alert in ("RaftmqClusterNotReady", "RaftmqRollStuck"):
        told(checks, prometheus, alert, "a roll that no broker survives", begin, given.faster)
    if given.shots:
        span = time.time() - 600, time.time()
        dashboards.keep_pictures(given.shots / "roll-stopped", prometheus, ["cluster", "operator"], *span)
    begin = time.monotonic()
    for number in range(3):
        cluster.client.call("DELETE", f"/api/v1/namespaces/{NAMESPACE}/pods/orders-broker-a-{number}")
    told(checks, prometheus, "RaftmqClusterUnavailable", "all pods are deleted and none starts", begin, given.faster)
    gone = {"RaftmqTopicNotReady", "RaftmqClusterNotReady", "RaftmqRollStuck", "RaftmqClusterUnavailable"}
    span = round(time.monotonic() - first)
    fired = prometheus.query(f'count_over_time(ALERTS{{alertname=~"{"|".join(gone)}", alertstate="firing"}}[{span}s])')
    named = {(labels["alertname"], labels.get("namespace"), labels.get("raftmq_cluster")) for labels, _ in fired}
    checks.check(named == {(alert, NAMESPACE, "orders") for alert in gone}, "they name their cluster alone", named)
    cluster.client.patch(cluster.path, {"spec": {"config": {"flushDiskType": None}}})
    cluster.await_ready()
    e2e.await_that("alerts to end with their causes", PATIENCE, lambda: not prometheus.firing() & gone)
    checks.check(True, "they end with their causes")


def judge_calm(checks, prometheus, cluster, seconds):
    """Checks that no alert fires while nothing is wrong."""
    fired, rolls = {}, 0
    begin = time.monotonic()
    with work(cluster) as traffic:
        while (passed := time.monotonic() - begin) < seconds:
            for alert in prometheus.alerts():
                if alert["state"] == "firing":
                    fired.setdefault(alert["labels"]["alertname"], (f"after {passed:.0f} s", alert))
            # The first roll comes after a quiet period.
            if passed > (rolls + 0.5) * min(ROLLED, seconds):
                roll(cluster)
                rolls += 1
            time.sleep(min(INTERVAL, 5))
        sent = len(traffic.sender.acks)
    print(f"{seconds} s of normal work, {sent} messages, {rolls} rolls; {len(traffic.failures())} sends failed")
    checks.check(rolls > 0 and not fired, "no alert fires", fired)


if __name__ == "__main__":
    if not mq.IS_BED:
        raise SystemExit(f"{os.path.basename(__file__)} needs the quick bed: node.py --bed run -- ...")
    e2e.main(run)
