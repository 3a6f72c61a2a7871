#!/usr/bin/env python3
"""growing.py: a secured and archived cluster grows from one broker name to three and shrinks to two, under the traffic
of `keyed_traffic.py`. Leaders are killed, and the Java group is stopped for a while."""

import time

import cluster as e2e
import configured
import names
from keyed_traffic import GROUPS, KINDS, ORDERED, ORDERLY, OTHER, Traffic

# Unit: seconds.
CHANGE_TIMEOUT = 300
# The longest pauses of sends during a resize without faults: the seal, and for remoting a route refresh after it.
PAUSES = {"grpc": 2, "java": 40, "go": 40}


def await_resize(cluster, phase, words=""):
    def is_there():
        done = cluster.command(f"topic resize {ORDERED} --no-wait")
        return any(line.split()[1:2] == [phase] and words in line for line in done.stdout.splitlines())

    e2e.await_that(f"the resize: {phase} {words}", CHANGE_TIMEOUT, is_there)


def kill_leader(brokers):
    leader = brokers.await_leader()
    brokers.kill(leader)
    brokers.await_leader()
    brokers.restart(leader)
    brokers.await_ready()


def grow(checks, cluster, traffic):
    traffic.programs["javajava"].stop()
    for name in "bc":
        cluster.start(name)
    cluster.await_current()
    routes = [cluster.queues(ORDERED), cluster.queues(OTHER)]
    checks.check(routes == ["a:4", "a:4 b:4 c:4"], "only the other topic spreads by itself", routes)
    cluster.run(f"topic resize {ORDERED} --on a,b,c --no-wait")
    await_resize(cluster, "preparing", "consumer group java ")
    kill_leader(cluster["a"])
    time.sleep(10)
    checks.check(cluster.queues(ORDERED) == "a:4", "a stopped group holds up the resize", cluster.queues(ORDERED))
    traffic.start("java", "java")
    await_resize(cluster, "switched")
    for name in "ab":
        kill_leader(cluster[name])
    await_resize(cluster, "done", "a:4,b:4,c:4")


def add_queues(checks, cluster, traffic):
    traffic.await_sends()
    since = time.time()
    cluster.run(f"topic resize {ORDERED} --queues 5 --no-wait")
    await_resize(cluster, "done", "a:5,b:5,c:5")
    traffic.await_sends()
    for kind in KINDS:
        pause = traffic.longest_pause(kind, since, time.time())
        print(f"{kind}: sends paused for {pause:.2f} s")
        checks.speed(pause < PAUSES[kind], f"{kind} sends pause for less than {PAUSES[kind]} s", f"{pause:.2f}")


def shrink(checks, cluster):
    def at_leader(line):
        return cluster.command(f"{line} --address {cluster['a'].all_nodes[cluster['a'].await_leader()]['httpAddress']}")

    at_leader("admin drain").check_returncode()
    kill_leader(cluster["c"])
    e2e.await_that("the drain", CHANGE_TIMEOUT, lambda: ", drained" in at_leader("status").stdout)
    cluster["a"].stop()
    await_resize(cluster, "done", "b:5,c:5")
    checks.check(cluster.catalog()["owner"] == "b", "the catalog has another owner", cluster.catalog())


def run(checks):
    with (
        e2e.temporary_folder() as bucket,
        names.running(**configured.SECURED, archiveUrl=f"file://{bucket}", archiveAllowUnencrypted="true") as cluster,
    ):
        cluster.add("a", 3)
        cluster.run(f"topic create {ORDERED} --type fifo --queues 4")
        cluster.run(f"topic create {OTHER} --queues 4")
        shop = ("shop", cluster.result("user create shop")["secretKey"])
        for group in GROUPS:
            topic = OTHER if group.endswith("-other") else ORDERED
            cluster.run(f"group create {group} --orderly {str(group in ORDERLY).lower()}")
            cluster.run(f"acl grant shop --consumer --topic {topic} --group {group}")
            cluster.run(f"acl grant shop --producer --topic {topic}")
        for name in "bc":
            cluster.define(name, 3)
        # These include the brokers that come later, as a name in DNS would.
        nodes = [node for brokers in cluster.names.values() for node in brokers.all_nodes.values()]
        endpoints = ";".join(node["grpcAddress"] for node in nodes)
        with Traffic(cluster.folder, cluster.name_server, endpoints, shop) as traffic:
            traffic.begin()
            grow(checks, cluster, traffic)
            add_queues(checks, cluster, traffic)
            shrink(checks, cluster)
            traffic.check(checks, lambda group: cluster.result(f"group lag {group}")["lag"])


if __name__ == "__main__":
    e2e.main(run)
