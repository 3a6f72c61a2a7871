#!/usr/bin/env python3
"""outside.py [--kills N]: stock Java clients that are not in a pod and cannot reach pods or Services.

They have a network of their own, from which only the address of the node is reachable, and know the NodePorts of a
listener. A producer and a push consumer with default settings run while N leaders get SIGKILL (5 by default) and all
brokers are rolled. Nothing acknowledged may be lost. Sends may fail after the client's own retries only in the second
after a kill: kube-proxy changes its rules at most once a second, and those for clients inside come first. Prints every
gap, and which sends failed and why. Then the real `mqadmin` is used from there.

The jars must exist already: compat/java/classpaths.sh fetches them.
"""

import argparse
import os
import subprocess
import time

import control_plane
import java_clients
import mq
import operators
import process_net
from mq import e2e

import remoting  # beside cluster.py of e2e

NAMESPACE = "outside"
TOPIC = "outside"
LISTENER = {"name": "outside", "type": "NodePort"}

# The network of the clients and the address of its only machine, from a range reserved for documentation.
NETWORK, ADDRESS = "outside", "198.51.100.7"

# Pause before each kill, because an earlier change by kube-proxy would affect the measurement. Unit: seconds.
CALM = 2.0
# How long after a kill new connections may still be routed to the dead leader: a second, plus delays on a busy machine.
# Unit: seconds.
UNCHANGED = 1.5
# Timeout for operators, brokers and name servers to apply a change. Unit: seconds.
SOON = 60


def run(checks):
    kills = arguments().kills
    if not mq.IS_OURS:
        raise e2e.Broken("clients outside need a node of ours")
    process_net.make_outside(NETWORK, ADDRESS, control_plane.NODE_IP)
    try:
        client = mq.api.Api()
        with operators.running():
            mq.delete_namespace(client, NAMESPACE)
            cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec={"listeners": [LISTENER]}).await_ready()
            judge(checks, cluster, kills)
            mq.delete_namespace(client, NAMESPACE)
    finally:
        process_net.remove(NETWORK)


def arguments():
    """Parses the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kills", type=int, default=5)
    return parser.parse_args()


def enter():
    """Returns the command prefix that runs a program in the outside network."""
    return ["nsenter", f"--net={process_net.path(NETWORK)}", "--"]


def outside(command, **environment):
    """Runs a command in the outside network until it ends."""
    environment = {**os.environ, **environment}
    return subprocess.run([*enter(), *command], capture_output=True, text=True, timeout=120, env=environment, check=False)


def judge(checks, cluster, kills):
    """Runs the clients while brokers are killed and rolled."""
    group = cluster.group()

    def bootstrap():
        listeners = cluster.status().get("listeners", [])
        return listeners[0].get("bootstrap") if listeners else None

    address = e2e.await_that("an address outside", SOON, bootstrap)
    hidden = [one.rsplit(":", 1)[0] for one in [*group.addresses(), cluster.name_server()]]
    reached = [one for one in hidden if outside(["ip", "route", "get", one]).returncode == 0]
    checks.check(not reached, "neither pods nor Services can be reached from outside", reached)
    remoting.create_topic(f"{group.service_address()}:{mq.PORT_REMOTING}", TOPIC, 4)
    leader, first = group.leader_outside(), address.split(";")[0]
    e2e.await_that(f"a route that names {leader}", SOON, lambda: remoting.master(first, TOPIC) == leader)
    with java_clients.Traffic(cluster, TOPIC, name_server=address, enter=enter()) as traffic:
        rounds = [kill(group, traffic, number) for number in range(kills)]
        if rounds:
            gaps = [gap for _, gap in rounds]
            print(e2e.gap_line("kill -9 of the leader: longest time without an acknowledgement", gaps))
        roll(cluster, traffic)
        judge_mqadmin(checks, traffic, address, leader)
        traffic.check_nothing_lost(checks)
        judge_failures(checks, traffic, [at for at, _ in rounds])


def kill(group, traffic, number):
    """Kills the leader; returns when that was, and the longest time without an acknowledgement. Unit: seconds."""
    group.await_caught_up()
    time.sleep(CALM)
    traffic.await_acks(5, since=time.time())
    former = group.await_leader()
    begin = group.signal(former)
    e2e.await_that("another leader", e2e.LEADER_TIMEOUT, lambda: group.leader() not in (None, former))
    traffic.await_acks(5, since=time.time())
    group.await_caught_up()
    gap = traffic.gap(begin, time.time())
    print(f"kill {number + 1}: {former}, gap {gap:.2f} s", flush=True)
    return begin, gap


def roll(cluster, traffic):
    """Restarts all brokers, one after another."""
    begin = time.time()
    cluster.client.patch(cluster.path, {"spec": {"restartedAt": "2026-01-31T12:00:00Z"}})
    cluster.await_ready()
    traffic.await_acks(10, since=time.time())
    end = time.time()
    print(f"roll: {end - begin:.1f} s, longest time without an acknowledgement {traffic.gap(begin, end):.2f} s", flush=True)


def judge_failures(checks, traffic, kills):
    """Checks which sends failed after all retries, and when."""
    soon, other = [], []
    for failure in traffic.failures():
        after = [failure.begin / 1e6 - at for at in kills]
        is_soon = any(-0.1 <= seconds < UNCHANGED for seconds in after)
        (soon if is_soon else other).append(failure.reason)
    sent = len(traffic.acks()) + len(soon) + len(other)
    print(f"{len(soon)} of {sent} sends failed in the second after a kill: {e2e.summary(soon)}")
    checks.check(not other, "no other send failed after the client's retries", e2e.summary(other))


def judge_mqadmin(checks, traffic, address, leader):
    """Runs commands of an administrator from the outside network."""
    environment = {"COMPAT_LOGS": str(traffic.folder / "mqadmin"), "COMPAT_HEAP": "192m"}
    for command, expected in [
        (["clusterList"], f" {address.split(':')[0]}:"),
        (["topicRoute", "-t", TOPIC], f'"{leader}"'),
        (["sendMessage", "-t", TOPIC, "-p", "by mqadmin"], "SEND_OK"),
        (["consumerProgress", "-g", f"CG_{TOPIC}"], "Consume Diff Total"),
    ]:
        done = outside([str(java_clients.RUN), "mqadmin", *command, "-n", address], **environment)
        checks.check(expected in done.stdout, f"mqadmin {' '.join(command)} from outside", done.stdout + done.stderr)


if __name__ == "__main__":
    e2e.main(run)
