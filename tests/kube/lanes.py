#!/usr/bin/env python3
"""lanes.py: lanes that RaftGroups declare, under two broker names.

A lane must be open everywhere when its resource is ready, and be closed with its field or its resource. One that
somebody has removed must stay so, also for new operators. A deletion or another mark waits for the end of a lane.
"""

import contextlib
import json
import os
import subprocess

import mq
import operators
import topics
from mq import e2e
from topics import NAMESPACE, RESYNC, SOON, Declared, brokers, group_at

# isort: split
import crowd  # these two are beside cluster.py of e2e
import remoting

TOPIC = "events"
BASE = "billing"
# Number of passes after which the operator would have acted.
PASSES = 12


def run(checks):
    os.environ["RAFTMQ_RESYNC_SECONDS"] = str(RESYNC)
    with operators.running() as running:
        mq.delete_namespace(topics.api(), NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(groups=("broker-a", "broker-b"), replicas=1).await_ready()
        Declared("topic", TOPIC, {"readQueueNums": 1, "writeQueueNums": 1}).make().await_ready()
        shop = Shop(cluster)
        base, canary = opened(checks, shop)
        removed(checks, shop, canary, running)
        marked_anew(checks, shop, canary)
        withdrawn(checks, shop, canary)
        mistaken(checks, shop)
        pruned(checks, shop, cluster)
        deleted(checks, shop, base)
        created_again(checks, cluster)
        below_the_level(checks, cluster)
        mq.delete_namespace(topics.api(), NAMESPACE)


def lane_of(value):
    return {"base": BASE, "mark": {"property": "env", "value": value}}


class Shop:
    """The brokers, as a producer, the base and an administrator use them."""

    def __init__(self, cluster):
        self.name_server = cluster.name_server()
        self.addresses = list(brokers(cluster).values())

    def raftmq(self, line):
        command = [e2e.binary(), *line.split(), "-n", self.name_server, "--output=json"]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)

    def lane(self, name):
        """Returns the state, the mark and the backlog of a lane that has not ended, or None."""
        rows = (row for row in self.raftmq("lane list") if row["lane"] == name)
        return next(((row["state"], row["mark"], row["messages"]) for row in rows), None)

    def groups(self, name):
        return [group_at(address, name) for address in self.addresses]

    def send(self, value):
        """Stores a marked message under each broker name, and lets the base pass it."""
        for address in self.addresses:
            remoting.ask(address, remoting.SEND_MESSAGE, remoting.send_fields(TOPIC, f"env\x01{value}\x02"), b"marked")
            remoting.commit_offset(address, BASE, TOPIC, 0, remoting.queue_bounds(address, TOPIC, 0)[1])

    def remove(self, name):
        """Runs `raftmq lane remove`, which needs a member of the base."""
        with contextlib.ExitStack() as stack:
            for address in self.addresses:
                member = stack.enter_context(remoting.Connection(address))
                member.call(remoting.HEART_BEAT, {}, crowd.heartbeat("member", [BASE], [TOPIC]))
            self.raftmq(f"lane remove {name} --yes")
        e2e.await_that(f"{name} to end", SOON, lambda: self.lane(name) is None)


def await_passes():
    name = "raftmq_operator_reconcile_seconds_count"
    passes = topics.metric(name) + PASSES
    e2e.await_that("further passes", SOON, lambda: topics.metric(name) >= passes)


def opened(checks, shop):
    """Declares a lane before its base."""
    canary = Declared("group", "canary", {"lane": lane_of("gray"), "consumeEnable": True, "retryMaxTimes": 2}).make()
    message = canary.await_ready("False", "LaneRefused")
    checks.check(
        BASE in message and not any(shop.groups("canary")), "a lane without a base is no ordinary group", message
    )
    base = Declared("group", BASE, {"retryQueueNums": 2}, policy="Delete").make()
    base.await_ready()
    canary.await_ready()
    marks = [group["attributes"] for group in shop.groups(BASE)]
    checks.check(marks == [{"expiry": "never", "lane.canary": "env:gray"}] * 2, "every broker name has the lane", marks)
    settings = [(group["retryQueueNums"], group["retryMaxTimes"]) for group in shop.groups("canary")]
    checks.check(settings == [(2, 2)] * 2, "it has the settings of its base, and its own", settings)
    shop.send("gray")
    checks.check(shop.lane("canary") == ("open", "env=gray", 2), "it gets the marked messages", shop.lane("canary"))
    before = topics.listed("group")
    await_passes()
    checks.check(topics.listed("group") == before and not topics.notes("DriftRepaired"), "nothing is written at rest")
    return base, canary


def removed(checks, shop, canary, running):
    """Rolls back with the command line, while the resource still declares the lane and `consumeEnable: true`."""
    shop.remove("canary")
    canary.await_ready("False", "LaneClosed")
    before = running.processes()
    running.kill()
    e2e.await_that(
        "new operators", SOON, lambda: all(pid not in (None, before[name]) for name, pid in running.processes().items())
    )
    running.await_working()
    await_passes()
    is_paused = not any(group["consumeEnable"] for group in shop.groups("canary"))
    stays = is_paused and shop.lane("canary") is None and canary.ready()[1] == "LaneClosed"
    checks.check(stays, "a removed lane is neither opened nor resumed, also by new operators", canary.ready())
    canary.set(retryMaxTimes=3).await_ready()
    is_resumed = all(group["consumeEnable"] for group in shop.groups("canary"))
    checks.check(is_resumed and shop.lane("canary") == ("open", "env=gray", 0), "a new specification opens it again")


def marked_anew(checks, shop, canary):
    shop.send("gray")
    canary.set(lane=lane_of("blue")).await_ready("False", "LaneNotEnded")
    checks.check(shop.lane("canary") == ("closed", "env=gray", 2), "another mark closes the lane", shop.lane("canary"))
    shop.remove("canary")
    canary.await_ready()
    checks.check(shop.lane("canary") == ("open", "env=blue", 0), "and opens it once it has ended", shop.lane("canary"))


def withdrawn(checks, shop, canary):
    """Removes the field of one resource, and deletes another that retains its group."""
    shop.send("blue")
    del canary.spec["lane"], canary.spec["consumeEnable"]
    canary.make().await_ready()
    found = shop.lane("canary")
    checks.check(
        found == ("closed", "env=blue", 2), "without the field, the lane is closed and keeps its backlog", found
    )
    e2e.await_that("the finalizer to go", SOON, lambda: not canary.resource()["metadata"].get("finalizers"))
    shop.remove("canary")
    kept = Declared("group", "kept", {"lane": lane_of("green")}).make()
    kept.await_ready()
    shop.send("green")
    kept.delete()
    checks.check(shop.lane("kept") == ("closed", "env=green", 2), "so it is without the resource", shop.lane("kept"))
    shop.remove("kept")


def mistaken(checks, shop):
    """Adds the field to the resource of a group that has consumed."""
    busy = Declared("group", "busy", {}).make()
    busy.await_ready()
    for address in shop.addresses:
        remoting.commit_offset(address, "busy", TOPIC, 0, 1)
    message = busy.set(lane=lane_of("pink")).await_ready("False", "LaneRefused")
    offsets = [remoting.committed_offset(address, "busy", TOPIC, 0) for address in shop.addresses]
    is_kept = "--force" in message and shop.lane("busy") is None and offsets == [1, 1]
    checks.check(is_kept, "a group that has consumed keeps its backlog", (message, offsets))
    shop.raftmq(f"lane open {BASE} busy --mark env=pink --force")
    busy.await_ready()
    checks.check(shop.lane("busy") == ("open", "env=pink", 0), "until somebody forces it", shop.lane("busy"))
    busy.delete()
    e2e.await_that("the lane to end", SOON, lambda: shop.lane("busy") is None)


def pruned(checks, shop, cluster):
    """Deletes the resource of a lane with a backlog while the cluster is paused, and brings it back."""
    back = Declared("group", "back", {"lane": lane_of("teal")}).make()
    back.await_ready()
    shop.send("teal")
    cluster.client.patch(cluster.path, {"spec": {"paused": True}})
    e2e.await_that("the pause", SOON, lambda: cluster.condition("Paused")["status"] == "True")
    back.client.call("DELETE", back.path)
    message = back.await_ready("False", "DeletionWaits")
    checks.check("lane is not closed" in message, "a resource stays until its lane is closed", message)
    cluster.client.patch(cluster.path, {"spec": {"paused": False}})
    e2e.await_that("the resource to go", SOON, lambda: not back.resource())
    back.make().await_ready("True", "LaneReopening")
    checks.check(shop.lane("back") == ("closed", "env=teal", 2), "its canary may start, and finds the backlog")
    for address in shop.addresses:
        remoting.commit_offset(address, "back", TOPIC, 0, remoting.queue_bounds(address, TOPIC, 0)[1])
    back.await_ready()
    checks.check(shop.lane("back") == ("open", "env=teal", 0), "then the lane opens by itself", shop.lane("back"))
    back.delete()
    e2e.await_that("the lane to end", SOON, lambda: shop.lane("back") is None)


def created_again(checks, cluster):
    """Gives the cluster new volumes. The canary consumes there before its base exists."""
    base = Declared("group", BASE).make()
    again = Declared("group", "again", {"lane": lane_of("lime")}).make()
    again.await_ready()
    base.delete()
    mq.kubectl("delete", "raft", cluster.name, "--cascade=foreground", "--namespace", NAMESPACE)
    mq.kubectl("delete", "pvc", "--all", "--namespace", NAMESPACE)
    shop = Shop(cluster.make(groups=("broker-a", "broker-b"), replicas=1).await_ready())
    Declared("topic", TOPIC).await_ready()
    again.await_ready("False", "LaneRefused")
    for address in shop.addresses:
        remoting.ask(address, remoting.HEART_BEAT, {}, crowd.heartbeat("canary", ["again"], [TOPIC]))
        remoting.commit_offset(address, "again", TOPIC, 0, 0)
    base.make()
    again.await_ready()
    checks.check(shop.lane("again") == ("open", "env=lime", 0), "a new cluster gets the lane", shop.lane("again"))
    again.delete()
    base.delete()


def deleted(checks, shop, base):
    """Deletes a lane that has a backlog, and its base, with the policy Delete."""
    gone = Declared("group", "gone", {"lane": lane_of("red")}, policy="Delete").make()
    gone.await_ready()
    shop.send("red")
    for one in (base, gone):
        one.client.call("DELETE", one.path)
        message = one.await_ready("False", "LaneNotEnded")
        checks.check(
            "raftmq lane remove gone" in message, f"the deletion of {one.name} says what it waits for", message
        )
    checks.check(
        shop.lane("gone") == ("closed", "env=red", 2), "the lane keeps its backlog meanwhile", shop.lane("gone")
    )
    shop.remove("gone")
    e2e.await_that("both resources to go", SOON, lambda: not base.resource() and not gone.resource())
    left = shop.groups(BASE) + shop.groups("gone")
    checks.check(not any(left) and not topics.notes("LeftAtBrokers"), "both groups are deleted after its end", left)


def below_the_level(checks, cluster):
    """Declares groups in a cluster that is held at the feature level before lanes."""
    held = mq.RaftCluster(cluster.namespace, "held").make(replicas=1, spec={"config": {"raftFeatureLevelMax": "19"}})
    address = brokers(held.await_ready())["broker-a"]
    of_cluster = {"clusterRef": {"name": "held"}}
    Declared("group", BASE, of_cluster).make().await_ready()
    checks.check(
        not group_at(address, BASE).get("attributes"), "below the level, a group is ready without the attribute"
    )
    early = Declared("group", "early", {**of_cluster, "lane": lane_of("gray")}).make()
    message = early.await_ready("False", "BrokersTooOld")
    checks.check(
        "feature level 20" in message and not group_at(address, "early"), "and a lane says what it needs", message
    )
    early.delete()


if __name__ == "__main__":
    e2e.main(run)
