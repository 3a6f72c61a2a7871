#!/usr/bin/env python3
"""operator_upgrade.py [--small]: a cluster that the last release has made is taken over by this one, under traffic.

As with `helm upgrade`, the definitions change first, and then the operators. That restarts no broker, since
the cluster names its image. Then it gets this release's. No acknowledged message may be lost. `--small` uses a small
client instead of the Java ones.

RAFTMQ_RELEASED_OPERATOR_BINARY and RAFTMQ_RELEASED_BINARY name the programs of that release. Runs only in the bed.
"""

import os
import subprocess
import sys
import time
from unittest import mock

import default_modes
import mq
import operators
import traffic as loads
import upgrade
from mq import e2e

NAMESPACE = "operator-upgrade"


def run(checks):
    if not mq.IS_BED:
        raise e2e.Broken("this case needs the bed")
    this_release = operators.binary("RAFTMQ_OPERATOR_BINARY")
    released = {"RAFTMQ_OPERATOR_BINARY": operators.binary("RAFTMQ_RELEASED_OPERATOR_BINARY")}
    with mock.patch.dict(os.environ, released), operators.running() as running:
        os.environ["RAFTMQ_OPERATOR_BINARY"] = this_release
        define_as_released()
        operators.install_image(upgrade.EARLIER, operators.binary("RAFTMQ_RELEASED_BINARY"))
        mq.delete_namespace(mq.api.Api(), NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec={"image": {"name": upgrade.EARLIER}}, modes={})
        cluster.await_ready()
        with loads.traffic(cluster, "upgraded", "--small" not in sys.argv) as traffic:
            before = pod_ids(cluster)
            operators.define()
            replace_operators(running)
            # Both releases may report the same, so only conditions that return are certain to come from this one.
            cluster.client.patch(f"{cluster.path}/status", {"status": {"conditions": []}})
            e2e.await_that("a status from this release", upgrade.ROLL_TIMEOUT, lambda: cluster.condition("Spread"))
            cluster.await_ready(upgrade.ROLL_TIMEOUT)
            traffic.await_acks(10, time.time())
            checks.check(pod_ids(cluster) == before, "the new operator restarts no broker", pod_ids(cluster))
            upgrade.rolled(cluster, traffic, "to this release", None)
            e2e.await_that("the newest feature level", 30, lambda: upgrade.levels(cluster) == {upgrade.LEVEL})
            new_ones = upgrade.new_ones(cluster)
            checks.check(len(new_ones) == 3, "all brokers are of this release", upgrade.images(cluster))
            print(f"{len(traffic.failures())} sends failed after the client's own retries")
            traffic.check_nothing_lost(checks)
        default_modes.judge_open(checks, cluster)
        mq.delete_namespace(cluster.client, NAMESPACE)


def define_as_released():
    def output_of(*command):
        return subprocess.run(command, cwd=e2e.REPOSITORY, capture_output=True, text=True, check=True).stdout

    commit = output_of("tests/earlier", "last").strip()
    definition = output_of("git", "show", f"{commit}:crds/raftclusters.raftmq.io.yaml")
    mq.kubectl("apply", "--server-side", "--filename=-", text=definition)


def replace_operators(running):
    for name in list(running.ports):
        running.add(f"new-{name}")
        running.await_working()
    for name in [name for name in running.ports if not name.startswith("new-")]:
        running.remove(name)


def pod_ids(cluster):
    return {name: pod["metadata"]["uid"] for name, pod in cluster.group().pods().items()}


if __name__ == "__main__":
    e2e.main(run)
