#!/usr/bin/env python3
"""busy.py [--loops N] [--seconds S] [--rounds N]: several times, 50 busy loops run beside a cluster with default
settings for 10 s.

No leader may be replaced, the disruption budget must never count two brokers as unavailable, and sends must continue.
Prints how slow they were.
"""

import argparse
import contextlib
import subprocess
import sys
import time

import mq
import operators
import traffic as loads
from mq import e2e

NAMESPACE = "busy"

# Pause between two rounds. Unit: seconds.
CALM = 5

# Polling interval. Unit: seconds.
POLL = 0.5


@contextlib.contextmanager
def loops(count):
    """Runs `count` processes that only use processor time, for the duration of the context."""
    command = [sys.executable, "-c", "while True: pass"]
    started = [subprocess.Popen(command, preexec_fn=e2e.end_with_parent) for _ in range(count)]
    try:
        yield
    finally:
        for process in started:
            process.kill()
        for process in started:
            process.wait()


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--loops", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    client = mq.api.Api()
    with operators.running():
        mq.delete_namespace(client, NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make().await_ready()
        with loads.traffic(cluster, "busy", False) as traffic:
            for number in range(given.rounds):
                time.sleep(CALM)
                one_round(checks, cluster, traffic, given, number + 1)
            checks.check(not traffic.failures(), "no send failed after its retries", traffic.failures()[:3])
            traffic.check_nothing_lost(checks)
        mq.delete_namespace(client, NAMESPACE)


def one_round(checks, cluster, traffic, given, number):
    """Watches the group while the machine is overloaded."""
    group = cluster.group()
    before = term_of(group)
    fewest = len(group.pods())
    begin = time.time()
    with loops(given.loops):
        while time.time() < begin + given.seconds:
            fewest = min(fewest, sum(mq.is_ready(pod) for pod in group.pods().values()))
            time.sleep(POLL)
    end = time.time()
    traffic.await_acks(5, since=end)
    group.await_caught_up()
    after = term_of(group)
    gap = traffic.gap(begin, end)
    print(f"round {number}: {after - before} elections, {fewest} brokers ready at least, gap {1000 * gap:.0f} ms", flush=True)
    checks.check(after == before, f"round {number}: the leader stays", (before, after))
    checks.check(fewest >= 2, f"round {number}: a drain would find two brokers ready", fewest)


def term_of(group):
    """Returns the term of the leader."""
    return group.broker_status(group.await_leader())["term"]


if __name__ == "__main__":
    e2e.main(run)
