#!/usr/bin/env python3
"""many.py [RESOURCES]: what 1,000 RaftClusters without pods (they hibernate) cost the operators.

Checks and prints their memory, which must stay below the limit in the chart; their writes at rest and after a restart,
of which there must be none; and how long it takes from a change of one resource to the resulting change of its
ConfigMap.
"""

import concurrent.futures
import pathlib
import re
import sys
import threading
import time

import lifecycle
import mq
import operators
from mq import e2e

VALUES = pathlib.Path(__file__).resolve().parents[2] / "charts/raftmq-operator/values.yaml"

# Number of namespaces with resources.
NAMESPACES = 10

# Number of concurrent requests of this script while it creates them.
AT_A_TIME = 8

# Timeout per resource. Unit: seconds.
PATIENCE = 0.6

# Number of changes that are measured, and the goal for their 99th percentile. Unit of the latter: seconds.
CHANGES = 300
CHANGE_MEANT = 1.0

# The ConfigMaps that the operator derives from the resources.
CONFIG_MAPS = "/api/v1/configmaps?labelSelector=app.kubernetes.io%2Fmanaged-by%3Draftmq-operator"

HOURS = re.compile(r"^fileReservedTime=(\d+)$", re.MULTILINE)


def run(checks):
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 1_000
    client = mq.api.Api()
    namespaces = [f"many-{number}" for number in range(NAMESPACES)]
    with operators.running() as both:
        for namespace in namespaces:
            mq.delete_namespace(client, namespace)
            mq.make_namespace(client, namespace)
        clusters = [(namespaces[number % NAMESPACES], f"orders-{number}") for number in range(count)]
        begin = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(AT_A_TIME) as pool:
            list(pool.map(lambda cluster: make(client, *cluster), clusters))
        e2e.await_that("all of them to hibernate", 60 + count * PATIENCE, lambda: settled(client, namespaces) == count)
        print(f"{count} resources: made and settled after {time.monotonic() - begin:.0f} s", flush=True)
        judge_rest(checks, both, f"{count} resources")
        judge_changes(checks, client, clusters)
        judge_start(checks, both)
        for namespace in namespaces:
            client.call("DELETE", f"/api/v1/namespaces/{namespace}")


def path_of(namespace, name):
    """Returns the path of a RaftCluster."""
    return f"{mq.RESOURCES}/{namespace}/raftclusters/{name}"


def make(client, namespace, name):
    """Creates a hibernating RaftCluster."""
    body = {
        "apiVersion": "raftmq.io/v1alpha1",
        "kind": "RaftCluster",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {**mq.OPEN, "hibernate": True, "storage": {"size": "1Gi"}},
    }
    client.apply(path_of(namespace, name), body)


def settled(client, namespaces):
    """Returns how many resources have everything except pods."""

    def is_settled(resource):
        reasons = {one["type"]: one["reason"] for one in resource.get("status", {}).get("conditions", [])}
        # The second follows the status of the StatefulSet, which Kubernetes writes at a limited rate.
        return reasons.get("Ready") == "Hibernated" and reasons.get("ConfigApplied") == "Applied"

    listed = [client.get(f"{mq.RESOURCES}/{namespace}/raftclusters")["items"] for namespace in namespaces]
    return sum(is_settled(resource) for resources in listed for resource in resources)


def limit():
    """Returns the memory limit in the chart. Unit: MiB."""
    return int(re.search(r"limits:\s+memory: (\d+)Mi", VALUES.read_text())[1])


def judge_rest(checks, both, what):
    """Checks memory and writes at rest."""
    time.sleep(3)  # what the last change left to do
    costs, writes = lifecycle.rest(both)
    for line in costs:
        print(line)
    shown = [(line["verb"], line["objectRef"]["resource"], line["objectRef"].get("name")) for line in writes]
    checks.check(not writes, f"{what}: no write but the lease in {lifecycle.REST} s at rest", shown[:5])
    most = max(e2e.memory_bytes(process, "VmHWM") for process in both.processes().values()) / 2**20
    checks.check(most < limit(), f"{what}: {most:.0f} MiB at most, below the limit of {limit()}", most)


def judge_changes(checks, client, clusters):
    """Measures the time from a change of a resource to the change of its ConfigMap, as seen by a watch."""
    seen = {}
    stopping = threading.Event()

    def look():
        for kind, found in mq.api.Api().watch(CONFIG_MAPS, stopping):
            hours = HOURS.search(found.get("data", {}).get("live.conf", "")) if kind == "MODIFIED" else None
            if hours:
                seen[(found["metadata"]["namespace"], found["metadata"]["name"], hours[1])] = time.time()

    threading.Thread(target=look, daemon=True).start()
    time.sleep(2)  # the first list
    took = []
    for number in range(CHANGES):
        namespace, name = clusters[number * 7919 % len(clusters)]
        hours = str(100 + number)
        begin = time.time()
        client.patch(path_of(namespace, name), {"spec": {"config": {"fileReservedTime": hours}}})
        key = (namespace, f"{name}-broker-a-nodes", hours)
        while key not in seen:
            if time.time() - begin > mq.READY_TIMEOUT:
                raise e2e.Broken(f"{namespace}/{name}: nothing follows from a change")
            time.sleep(0.001)
        took.append(seen[key] - begin)
    stopping.set()
    print(e2e.gap_line("a change of one resource -> what follows from it", took))
    slow = e2e.percentile(took, 0.99)
    checks.check(slow < CHANGE_MEANT, f"p99 of {CHANGES} changes is below {CHANGE_MEANT} s", f"{slow:.2f} s")


def judge_start(checks, both):
    """Restarts all operators, which must read everything and write nothing."""
    begin = time.monotonic()
    both.kill()
    time.sleep(1)  # until they have ended
    both.await_working()
    print(f"ready {time.monotonic() - begin:.1f} s after all operators were killed")
    judge_rest(checks, both, "after a start")


if __name__ == "__main__":
    e2e.main(run)
