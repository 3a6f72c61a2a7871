#!/usr/bin/env python3
"""upgrade.py [--small]: rolls a cluster from an earlier release to this one, under traffic of stock Java clients.

The image is set back when the first broker runs this release, and all return to the earlier one. Then all are rolled,
and the group is raised to the new feature level. After that the earlier release can no longer read the log: a roll back
to it must stop at its first broker while the others keep serving, and setting the image again must repair it. No
acknowledged message may be lost. `--small` uses a small client instead of the Java ones.

RAFTMQ_RELEASED_BINARY names the broker of the earlier release. If that has the newest feature level already, the last
roll back must succeed instead. Runs only in the bed.
"""

import os
import re
import sys
import time

import mq
import operators
import traffic as loads
from mq import e2e

NAMESPACE = "upgrade"
EARLIER = "raftmq:earlier"
# The same release, under a name that the operator has not seen.
UNKNOWN = "raftmq:unknown"

# The feature level to which this release raises a group.
LEVEL = int(re.search(r"const LEVEL_MAX: u8 = (\d+);", (e2e.REPOSITORY / "broker/storage/state/src/level.rs").read_text())[1])

# Timeout of a roll. Unit: seconds.
ROLL_TIMEOUT = 240


def run(checks):
    earlier = os.environ.get("RAFTMQ_RELEASED_BINARY")
    if not mq.IS_BED or not earlier:
        raise e2e.Broken("this case needs the bed and RAFTMQ_RELEASED_BINARY")
    with operators.running():
        operators.install_image(EARLIER, earlier)
        mq.delete_namespace(mq.api.Api(), NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec=with_image(EARLIER)).await_ready()
        with loads.traffic(cluster, "upgraded", "--small" not in sys.argv) as traffic:
            rolls(checks, cluster, traffic)
            print(f"{len(traffic.failures())} sends failed after the client's own retries")
            traffic.check_nothing_lost(checks)
        mq.delete_namespace(cluster.client, NAMESPACE)


def rolls(checks, cluster, traffic):
    """Runs all rolls, one after another."""
    has_same_level = levels(cluster, "featureLevelMax") == {LEVEL}
    set_image(cluster, None)
    e2e.await_that("the first broker of this release", ROLL_TIMEOUT, lambda: new_ones(cluster))
    seen = len(new_ones(cluster))
    rolled(cluster, traffic, "back to the earlier release", EARLIER)
    left = new_ones(cluster)
    checks.check(seen < 3 and not left, f"a roll is turned back after {seen} of 3 brokers", left)
    held(checks, cluster, traffic)
    rolled(cluster, traffic, "to this release", None)
    checks.check(len(new_ones(cluster)) == 3, "all brokers are of this release", images(cluster))
    e2e.await_that("the new feature level", 30, lambda: levels(cluster) == {LEVEL})
    checks.check(True, f"the group has feature level {LEVEL}")
    if has_same_level:
        rolled(cluster, traffic, "back after a complete roll", EARLIER)
        checks.check(set(images(cluster).values()) == {EARLIER}, "all brokers are rolled back", images(cluster))
        return
    set_image(cluster, EARLIER)
    e2e.await_that("a refusal", ROLL_TIMEOUT, lambda: cluster.condition("ConfigApplied")["reason"] == "ImageTooOld")
    checks.check(len(new_ones(cluster)) == 3, "an image that has run before is refused, and no broker stops")
    operators.install_image(UNKNOWN, os.environ["RAFTMQ_RELEASED_BINARY"])
    set_image(cluster, UNKNOWN)

    def is_stopped():
        return cluster.condition("ConfigApplied").get("reason") == "RollStopped"

    e2e.await_that("the roll to stop", ROLL_TIMEOUT, is_stopped)
    traffic.await_acks(10, time.time())
    left = new_ones(cluster)
    checks.check(len(left) == 2, "a roll to the earlier release stops at its first broker, the others serve", left)
    said = cluster.condition("ConfigApplied")["message"]
    checks.check(f"level {LEVEL}" in said, "the condition names the cause", said)
    rolled(cluster, traffic, "to this release again", None)
    checks.check(levels(cluster) == {LEVEL}, "all brokers are back", levels(cluster))


def held(checks, cluster, traffic):
    """Holds the level in the change that upgrades, and reverts that change."""
    (level,) = levels(cluster)
    for name, hold in [(None, str(level)), (EARLIER, None)]:
        cluster.client.patch(cluster.path, {"spec": {**with_image(name), "config": {"raftFeatureLevelMax": hold}}})
        group = cluster.await_ready(ROLL_TIMEOUT).status()["groups"][0]
        traffic.await_acks(10, time.time())
        is_right = len(new_ones(cluster)) == (0 if name else 3) and group["featureLevel"] == level
        checks.check(is_right, f"release {group['release']} runs at the level that was held", group)


def with_image(name):
    """Returns the fields for an image. None selects the operator's default, which is this release."""
    return {"image": {"name": name}, "portKeeper": True}


def set_image(cluster, name):
    """Sets the image."""
    cluster.client.patch(cluster.path, {"spec": with_image(name)})


def rolled(cluster, traffic, what, name):
    """Rolls all brokers and prints the effect on the traffic."""
    begin = time.time()
    set_image(cluster, name)
    cluster.await_ready(ROLL_TIMEOUT)
    took = time.time() - begin
    traffic.await_acks(10, time.time())
    gap = traffic.gap(begin, time.time())
    print(f"{what}: {took:.1f} s, longest time without an acknowledgement {1000 * gap:.0f} ms")


def images(cluster):
    """Returns the image of each pod."""
    return {name: pod["spec"]["containers"][0]["image"] for name, pod in cluster.group().pods().items()}


def new_ones(cluster):
    """Returns the pods that run this release and are ready."""
    pods = cluster.group().pods()
    return [name for name, image in images(cluster).items() if image not in (EARLIER, UNKNOWN) and name in pods and mq.is_ready(pods[name])]


def levels(cluster, field="featureLevel"):
    """Returns the feature levels that the brokers report."""
    group = cluster.group()
    statuses = [group.broker_status(pod) for pod in group.pods()]
    return {(status or {}).get(field) for status in statuses}


if __name__ == "__main__":
    e2e.main(run)
