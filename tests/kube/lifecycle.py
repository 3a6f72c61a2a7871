#!/usr/bin/env python3
"""lifecycle.py: the life of a cluster: ready in time, no writes at rest, everything but its claims gone after deletion,
and the claims reused by a new resource of the same name."""

import json
import os
import pathlib
import time

import control_plane
import mq
import operators
import traffic as loads
from mq import e2e

NAMESPACE = "lifecycle"

# How long the operators are watched at rest. Unit: seconds.
REST = 30
# How many times this is tried if a leader is elected meanwhile.
RESTS_MAX = 3

KINDS = ["pods", "services", "configmaps", "statefulsets", "endpointslices", "poddisruptionbudgets", "serviceaccounts"]


def run(checks):
    client = mq.api.Api()
    with operators.running() as both:
        mq.delete_namespace(client, NAMESPACE)
        mq.make_namespace(client, NAMESPACE)
        begin = time.monotonic()
        cluster = mq.RaftCluster(NAMESPACE, "orders").make().await_ready()
        print(f"ready {time.monotonic() - begin:.1f} s after it was applied")
        judge_rest(checks, both, cluster)
        traffic = loads.traffic(cluster, "lifecycle", False)
        with traffic:
            traffic.await_acks(100)
        acks = list(traffic.sender.acks)
        judge_deletion(checks, cluster)
        cluster.make().await_ready()
        again = loads.Small(cluster, "lifecycle")
        again.sender.acks += acks
        again.check_nothing_lost(checks)
        mq.delete_namespace(client, NAMESPACE)


def judge_rest(checks, both, cluster):
    """Checks that the operators write nothing when nothing happens, and prints their resource usage."""
    for _ in range(RESTS_MAX):
        term = term_of(cluster)
        time.sleep(3)  # what the start of the cluster left to do
        costs, writes = rest(both)
        # An election, which a busy machine may cause, is a reason to write.
        if term_of(cluster) == term:
            break
    for line in costs:
        print(line)
    shown = [(line["verb"], line["objectRef"]["resource"], line["objectRef"].get("name")) for line in writes]
    checks.check(not writes, f"no write but its Lease in {REST} s at rest", shown[:5])


def term_of(cluster):
    """Returns the term of the group's leader."""
    return cluster.resource()["status"]["groups"][0].get("term")


def rest(both):
    """Returns the resource usage of each operator at rest, as lines, and their writes except those of their Lease."""
    processes = both.processes()
    begin, lines = time.time(), len(audited())
    ticks = {name: processor_ticks(process) for name, process in processes.items()}
    time.sleep(REST)
    costs = []
    for name, process in processes.items():
        share = (processor_ticks(process) - ticks[name]) / os.sysconf("SC_CLK_TCK") / (time.time() - begin)
        memory, most = (e2e.memory_bytes(process, of) / 2**20 for of in ("VmRSS", "VmHWM"))
        costs.append(f"{name} at rest: {100 * share:.2f} % of a processor, {memory:.0f} MiB, at most {most:.0f}")
    return costs, writes_but_leases(lines)


def writes_but_leases(since):
    """Returns the writes of operators except those of their Leases. There must be some of the latter, or the audit log
    is not working."""
    writes = [line for line in audited()[since:] if is_of_operator(line)]
    others = [line for line in writes if line["objectRef"]["resource"] != "leases"]
    if len(others) == len(writes):
        raise e2e.Broken("the audit log of the API server does not show the operators")
    return others


def audited():
    """Returns every write that the API server has answered."""
    # The last line may be incomplete.
    events = map(json.loads, control_plane.AUDIT_LOG.read_text().split("\n")[:-1])
    return [event for event in events if event["verb"] not in ("get", "list", "watch")]


def is_of_operator(line):
    """Returns whether a request came from an operator."""
    return control_plane.OPERATOR_GROUP in line["user"].get("groups", [])


def processor_ticks(process):
    """Returns the processor time of a process in clock ticks."""
    fields = pathlib.Path(f"/proc/{process}/stat").read_text().rsplit(")", 1)[1].split()
    return int(fields[11]) + int(fields[12])


def judge_deletion(checks, cluster):
    """Checks that everything the operator created is gone, except the claims."""
    claims = names(cluster, "persistentvolumeclaims")
    cluster.delete()

    def left():
        kept = {"serviceaccounts": ["default"], "configmaps": ["kube-root-ca.crt"]}
        return [(kind, name) for kind in KINDS for name in names(cluster, kind) if name not in kept.get(kind, [])]

    try:
        e2e.await_that("what it made to be gone", mq.GONE_TIMEOUT, lambda: not left())
    except e2e.Broken:
        pass
    checks.check(not left(), "deleting the resource removes what it made", left())
    kept = names(cluster, "persistentvolumeclaims")
    checks.check(kept == claims and len(claims) == 3, f"the claims are kept: {', '.join(claims)}", kept)


def names(cluster, kind):
    """Returns the names of the objects of a kind in the namespace."""
    listed = mq.kubectl("get", kind, "--namespace", cluster.namespace, "--output", "name")
    return sorted(line.split("/")[-1] for line in listed.splitlines())


if __name__ == "__main__":
    e2e.main(run)
