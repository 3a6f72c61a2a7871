#!/usr/bin/env python3
"""catalog_cost.py [NAMES] [TOPICS]: how long a change takes until every broker name has it, with few topics and with
many, and what the catalog costs a broker. Each name has one member."""

import json
import statistics
import sys
import time

import cluster as e2e
import names
from delivery import Client

CATALOG, FEW, CHANGES = 21110, 100, 40
# Unit: seconds.
CHANGE_MAX, IDLE, JOIN_TIMEOUT = 2, 30, 600
GROWTH_MAX = 1.5


def put(client, topic, **fields):
    return json.loads(client.ok(CATALOG, {}, json.dumps({"putTopic": {"topic": topic, **fields}}).encode())[1])


def fill(client, first, end):
    for number in range(first, end):
        put(client, f"topic{number}", readQueues=2, writeQueues=2)


def cpu_seconds(cluster):
    return sum(brokers.metric("n1", "process_cpu_seconds_total") for brokers in cluster.names.values())


def measure(checks, cluster, client, topics):
    """Returns the median time of changes at a name that is not the owner. Each is answered once all have it."""
    times, before = [], cpu_seconds(cluster)
    for number in range(CHANGES):
        begun = time.monotonic()
        missed = put(client, f"topic{number}", attributes={"dedup.window": str(topics)})["missed"]
        times.append(time.monotonic() - begun)
        assert not missed, missed
    cpu = (cpu_seconds(cluster) - before) / CHANGES
    windows = {cluster.config(name, f"topic{CHANGES - 1}")["attributes"]["dedup.window"] for name in cluster.names}
    checks.check(windows == {str(topics)}, f"{topics} topics: every name has the change when it is answered", windows)
    middle = statistics.median(times)
    print(f"{topics} topics: {1000 * middle:.0f} ms, at most {1000 * max(times):.0f}; CPU time {1000 * cpu:.0f} ms")
    checks.speed(max(times) < CHANGE_MAX, f"{topics} topics: a change is everywhere within {CHANGE_MAX} s", max(times))
    return middle


def run(checks):
    count, topics = map(int, [*sys.argv[1:], *("30", "10000")[len(sys.argv) - 1 :]])
    others = [f"b{number:03}" for number in range(count - 1)]
    settings = {"commitLogPreallocateBytes": 4 << 20, "mappedFileSizeCommitLog": 64 << 20}
    with names.running("a", *others, **settings) as cluster:
        with Client(cluster[others[0]]) as client:
            fill(client, 0, FEW)
            few = measure(checks, cluster, client, FEW)
        # Filling one name and letting the others catch up is faster than pushing each topic.
        for name in others:
            cluster.kill(name)
        with Client(cluster["a"]) as client:
            fill(client, FEW, topics)
        begun = time.monotonic()
        for name in others:
            cluster.start(name)
        print(f"a name catches up with {topics - FEW} topics in {(time.monotonic() - begun) / len(others):.1f} s")
        cluster.await_current()
        time.sleep(12)
        with Client(cluster[others[0]]) as client:
            many = measure(checks, cluster, client, topics)
        checks.speed(many < GROWTH_MAX * few, "the time does not grow with the topics", f"{many / few:.2f}")
        before = cpu_seconds(cluster)
        time.sleep(IDLE)
        idle = (cpu_seconds(cluster) - before) / IDLE / count
        memory = cluster[others[0]].metric("n1", "process_resident_memory_bytes") / 2**20
        print(f"an idle broker takes {100 * idle:.2f} % of a core and {memory:.0f} MiB")


if __name__ == "__main__":
    e2e.main(run)
