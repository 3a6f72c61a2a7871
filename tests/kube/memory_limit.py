#!/usr/bin/env python3
"""memory_limit.py [--times N] [--queues N] [--rounds N]: brokers with 512 MiB get ten times as much.

A producer sends as fast as it can, and one group reads the tail. When half is sent, a second group begins at the first
message, which the limited brokers no longer have in memory. No container may be killed, and both groups must get every
message. Prints the rate and the p99 of both halves, beside those of brokers without a limit. It needs a node with
containers, and 20 GB of disk.
"""

import argparse
import concurrent.futures
import functools
import json
import pathlib
import subprocess

import mq
import operators
from mq import e2e

NAMESPACE = "memory"
# Not the default of `raftmq bench`, which brokers create themselves with 1,024 queues.
TOPIC = "orders"
LIMIT_MIB = 512
SIZE = 1024
# Unit: seconds.
TIMEOUT = 600


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=10)
    parser.add_argument("--queues", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=1)
    given = parser.parse_args()
    half = given.times * (LIMIT_MIB << 20) // SIZE // 2
    with operators.running():
        for number in range(given.rounds):
            for is_limited in (False, True) if number % 2 else (True, False):
                mq.delete_namespace(mq.api.Api(), NAMESPACE)
                one_run(checks, half, given.queues, is_limited)
        mq.delete_namespace(mq.api.Api(), NAMESPACE)


def bench(name_server, messages, *arguments):
    line = [e2e.binary(), "bench", *map(str, arguments), "-m", str(messages), "-s", str(TIMEOUT), "-n", name_server]
    return json.loads(subprocess.check_output([*line, "-t", TOPIC, "--interval", "0", "--format", "json"]))


def one_run(checks, half, queues, is_limited):
    label = f"{LIMIT_MIB} MiB" if is_limited else "no limit"
    resources = {"limits": {"memory": f"{LIMIT_MIB}Mi"}} if is_limited else {}
    template = {"spec": {"containers": [{"name": "broker", "resources": resources}]}}
    spec = {"storage": {"size": "20Gi"}, "podTemplate": template}
    cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec=spec).await_ready()
    group, load = cluster.group(), functools.partial(bench, cluster.name_server())
    term = group.broker_status(group.await_leader())["term"]
    sends = ("produce", "-c", 8, "-i", 64, "--size", SIZE)
    # Creates the topic.
    load(1, "produce", "--queues", queues)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        readers = {"tail": pool.submit(load, 2 * half + 1, "consume", "-c", 4, "-g", "tail")}
        sent = [load(half, *sends)]
        readers["beginning"] = pool.submit(load, 2 * half + 1, "consume", "-c", 4, "-g", "beginning")
        sent.append(load(half, *sends))
    failures = [report["failures"] for report in sent if report["failed"]]
    checks.check(not failures, f"{label}: no send fails", failures)
    for name, reader in readers.items():
        read = reader.result()
        is_whole = read["messages"] > 2 * half and not read["offsetsMissing"]
        checks.check(is_whole, f"{label}: the group at the {name} gets every message", read)
    pods = group.pods()
    restarts = [one["restartCount"] for pod in pods.values() for one in pod["status"]["containerStatuses"]]
    checks.check(restarts == [0] * 3, f"{label}: no broker is killed", restarts)
    checks.check(group.broker_status(group.await_leader())["term"] == term, f"{label}: the leader stays")
    pids = [mq.process_of(NAMESPACE, pod) for pod in pods]
    limits = [memory_limit(pid) >> 20 for pid in pids]
    checks.check(all((one == LIMIT_MIB) == is_limited for one in limits), f"{label}: the kernel agrees", limits)
    peak = max(e2e.memory_bytes(pid, "VmHWM") for pid in pids) >> 20
    rates = [f"{one['messagesPerSecond']:.0f}/s with a p99 of {one['latencyMs']['p99']:.0f} ms" for one in sent]
    print(f"NOTE {label}: {rates[0]}, then {rates[1]}; the largest broker had {peak} MiB", flush=True)
    backlog_rate = readers["beginning"].result()["messagesPerSecond"]
    print(f"NOTE {label}: the group at the beginning read {backlog_rate:.0f}/s", flush=True)


def memory_limit(pid):
    """Returns the limit that the container of a process sees, with either version of cgroups. Unit: bytes."""
    folder = pathlib.Path(f"/proc/{pid}/root/sys/fs/cgroup")
    file = next(file for file in (folder / "memory.max", folder / "memory/memory.limit_in_bytes") if file.exists())
    return int(file.read_text().replace("max", str(1 << 62)))


if __name__ == "__main__":
    e2e.main(run)
