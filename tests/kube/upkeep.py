"""Scenarios of nodes.py in which an administrator moves or restarts brokers."""

import socket
import time

import machines
import mq
import volumes
from scene import SETTLED, Bounds, await_seen, await_that

# From the moment at which all new pods run to the first acknowledgement. DNS gives out old addresses for up to 30 s.
RESUME = Bounds(goal=3, limit=15)


def drain(scene):
    """every worker is drained in turn, as for an upgrade of Kubernetes"""
    with scene.fleet.undisturbed(scene.checks, "draining every node"):
        for machine in machines.WORKERS:
            try:
                # Only the disruption budget makes this wait for the broker of the node before.
                mq.kubectl("drain", machine.name, "--delete-emptydir-data", f"--timeout={SETTLED}s")
            finally:
                mq.kubectl("uncordon", machine.name)
        scene.settle()


def roll(scene):
    """the operator restarts all brokers"""
    with scene.fleet.undisturbed(scene.checks, "a roll"):
        scene.client.patch(scene.cluster.path, {"spec": {"restartedAt": time.strftime("%FT%TZ", time.gmtime())}})
        scene.cluster.await_ready(SETTLED)


def delete_pods(scene):
    """all brokers are deleted at once, and come back with addresses that cached DNS does not know"""
    for _ in range(scene.options.rounds):
        old = scene.group.pods()
        with scene.watching_pods() as seen:
            begin = time.time()
            mq.kubectl("delete", "pod", "--all", "--namespace", scene.group.namespace)
            running = [await_seen(f"{name} to run", seen, begin, runs_in_place_of(pod)) for name, pod in old.items()]
        print(f"all pods run {max(running):.1f} s after they were deleted at {time.ctime(begin)}")
        since = begin + max(running)
        seconds = await_that("the gRPC Service", lambda: grpc_connects(scene) and time.time(), pause=0.1) - since
        scene.timed("all pods run: the gRPC Service connects", seconds, RESUME)
        resumed = scene.fleet.resumed(since)
        for pair in scene.fleet.pairs:
            name, (sent, _) = pair.name, resumed[pair.name]
            bounds = RESUME.plus(grpc_backoff(pair, since) if name == "grpc" else 0)
            if scene.checks.check(sent is not None, f"{name} sends again after all pods were deleted"):
                scene.timed(f"all pods run: {name} sends", sent, bounds)
        scene.settle()


def grpc_connects(scene):
    spec = scene.client.get(scene.group.core("services", f"{scene.cluster.name}-grpc"))["spec"]
    try:
        socket.create_connection((spec["clusterIP"], spec["ports"][0]["port"]), timeout=0.2).close()
    except OSError:
        return False
    return True


def grpc_backoff(pair, at):
    """Returns how long a gRPC channel may not even dial at a moment of an outage. Its pauses start at 1 s, grow by
    60 %, and vary by 20 %. Unit: seconds. Source: `ExponentialBackoffPolicy` of grpc-java."""
    outage = at - max(ack.end / 1e6 for ack in pair.acks() if ack.end / 1e6 <= at)
    return 1.2 * (1 + 0.6 * outage)


def runs_in_place_of(old):
    def holds(pod):
        was, now = old["metadata"], pod["metadata"]
        return now["name"] == was["name"] and now["uid"] != was["uid"] and pod["status"]["phase"] == "Running"

    return holds


def storage_class(scene):
    """the brokers move to volumes of another storage class"""

    def classes():
        claims = scene.client.get(scene.group.core("persistentvolumeclaims"))["items"]
        return [claim["spec"]["storageClassName"] for claim in claims]

    wanted = volumes.OTHER_CLASS if volumes.CLASS in classes() else volumes.CLASS
    with scene.fleet.undisturbed(scene.checks, "another storage class"):
        scene.client.patch(scene.cluster.path, {"spec": {"storage": {"storageClassName": wanted}}})
        await_that(f"three claims of class {wanted}", lambda: classes() == [wanted] * 3)
        scene.settle()
    check_spread(scene)


def check_spread(scene):
    nodes = sorted(pod["spec"]["nodeName"] for pod in scene.group.pods().values())
    scene.checks.check(nodes == [machine.name for machine in machines.WORKERS], "each zone has one broker", nodes)
