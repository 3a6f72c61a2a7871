#!/usr/bin/env python3
"""too_old.py: a roll from brokers before 0.6.0 stops at its first pod, and a condition says why.

The last release's operator makes the cluster, and this one takes it over. The old brokers keep serving, and a roll
through the last release completes the upgrade. No acknowledged message may be lost.

RAFTMQ_REFUSED_BINARY names the old broker, and RAFTMQ_RELEASED_OPERATOR_BINARY and RAFTMQ_RELEASED_BINARY the programs
of the last release. Runs only in the bed.
"""

import os
import time
from unittest import mock

import mq
import operator_upgrade
import operators
import traffic as loads
import upgrade
from mq import e2e

NAMESPACE = "too-old"
TOO_OLD = "raftmq:too-old"
REFUSAL = "release before 0.6.0"


def run(checks):
    if not mq.IS_BED:
        raise e2e.Broken("this case needs the bed")
    this_release = operators.binary("RAFTMQ_OPERATOR_BINARY")
    released = {"RAFTMQ_OPERATOR_BINARY": operators.binary("RAFTMQ_RELEASED_OPERATOR_BINARY")}
    with mock.patch.dict(os.environ, released), operators.running() as running:
        os.environ["RAFTMQ_OPERATOR_BINARY"] = this_release
        operators.install_image(TOO_OLD, operators.binary("RAFTMQ_REFUSED_BINARY"))
        operators.install_image(upgrade.EARLIER, operators.binary("RAFTMQ_RELEASED_BINARY"))
        mq.delete_namespace(mq.api.Api(), NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec=upgrade.with_image(TOO_OLD)).await_ready()
        with loads.traffic(cluster, "upgraded", False) as traffic:
            operator_upgrade.replace_operators(running)
            refused_roll(checks, cluster, traffic)
            upgrade.rolled(cluster, traffic, "through the last release", upgrade.EARLIER)
            upgrade.rolled(cluster, traffic, "to this release", None)
            e2e.await_that("the newest feature level", 30, lambda: upgrade.levels(cluster) == {upgrade.LEVEL})
            checks.check(len(upgrade.new_ones(cluster)) == 3, "all are of this release", upgrade.images(cluster))
            traffic.check_nothing_lost(checks)
        mq.delete_namespace(cluster.client, NAMESPACE)


def refused_roll(checks, cluster, traffic):
    def explanations():
        messages = (cluster.condition(kind).get("message", "") for kind in ("Progressing", "Degraded", "Ready"))
        return [message for message in messages if REFUSAL in message]

    before = operator_upgrade.pod_ids(cluster)
    upgrade.set_image(cluster, None)
    said = e2e.await_that("a condition that says why", upgrade.ROLL_TIMEOUT, explanations)
    print(f"  {said[0]}")
    traffic.await_acks(10, time.time())
    kept = {name for name, uid in operator_upgrade.pod_ids(cluster).items() if before[name] == uid}
    checks.check(len(kept) == 2, "the roll stops at its first broker, and the others serve", kept)
    ready = {name for name, pod in cluster.group().pods().items() if mq.is_ready(pod)}
    checks.check(ready == kept, "the new broker is not ready", ready)


if __name__ == "__main__":
    e2e.main(run)
