"""What the scenarios on several nodes work with: a cluster, its clients, and the machines of its pods."""

import contextlib
import threading
import time
from typing import NamedTuple

import machines
import mq
import operators
import several
import timeline
from mq import e2e

# Timeout for Kubernetes and the operator to notice or mend something. Unit: seconds.
SETTLED = 300


def await_that(what, condition, pause=0.5):
    """Polls more slowly than `e2e.await_that`, which would keep the API server busy."""
    return e2e.await_that(what, SETTLED, lambda: condition() or time.sleep(pause))


class Bounds(NamedTuple):
    """Of a recovery time. The goal is for an idle machine and is only printed. The limit must hold: it leaves room for
    a busy machine, but is less than the time that the slow way of recovering would take. Unit: seconds."""

    goal: float
    limit: float

    def plus(self, seconds: float) -> "Bounds":
        return Bounds(self.goal + seconds, self.limit + seconds)


class Scene:
    def __init__(self, checks, cluster, fleet, options):
        self.checks = checks
        self.cluster = cluster
        self.client = cluster.client
        self.group = cluster.group()
        self.fleet = fleet
        self.options = options
        self.operators = operators.Installed()

    def timed(self, what: str, seconds: float, bounds: Bounds) -> None:
        self.checks.check(seconds <= bounds.limit, f"{what} after {seconds:.1f} s; limit {bounds.limit:.0f} s")
        self.checks.goal(seconds <= bounds.goal, f"{what} within {bounds.goal:.0f} s", f"{seconds:.1f} s")

    def leader(self):
        """Returns the leading pod."""
        return self.group.pods()[self.group.await_leader()]

    def reconciler(self):
        """Returns the pod of the operator that holds the lease."""
        pods = self.operators.pods()
        return pods[await_that("a holder of the lease", lambda: operators.lease_holder(self.client, pods))]

    def await_given_up(self, machine):
        await_that(f"{machine.name} to count as not ready", lambda: not several.is_ready(self.client, machine))

    def settle(self):
        """Waits until nodes, brokers, operators and clients are all well."""
        await_that("the nodes", lambda: all(several.is_ready(self.client, one) for one in machines.WORKERS))
        await_that("the brokers", lambda: all(map(self.group.broker_status, self.group.pods())))
        self.group.await_caught_up(SETTLED)
        self.operators.await_working(SETTLED)
        self.cluster.await_ready(SETTLED)
        self.fleet.await_working()

    @contextlib.contextmanager
    def watching(self, path):
        """Yields a growing list of (time, object), which begins with an existing object."""
        seen, stopping = [], threading.Event()

        def watch():
            for kind, found in self.client.watch(path, stopping):
                if stopping.is_set():
                    return
                if kind in ("ADDED", "MODIFIED"):
                    seen.append((time.time(), found))

        threading.Thread(target=watch, daemon=True).start()
        try:
            await_that(path, lambda: seen)
            yield seen
        finally:
            stopping.set()

    def watching_endpoint(self):
        path = f"/apis/discovery.k8s.io/v1/namespaces/{self.group.namespace}/endpointslices"
        return self.watching(f"{path}?labelSelector=kubernetes.io/service-name={self.group.leader_service}")

    def watching_pods(self):
        return self.watching(f"{self.group.core('pods')}?labelSelector={self.group.selector}")

    def watching_cluster(self):
        return self.watching(f"{mq.RESOURCES}/{self.group.namespace}/raftclusters")


def machine_of(pod):
    return machines.BY_NAME[pod["spec"]["nodeName"]]


def await_seen(what, seen, since, holds):
    """Returns how long after a moment a watch saw the first object for which a condition holds. Unit: seconds."""
    return await_that(what, lambda: next((at for at, found in seen if at > since and holds(found)), None)) - since


def await_moved(slices, since, pod):
    """Returns how long after a moment the endpoint led to another pod. Unit: seconds."""
    own = {entry["ip"] for entry in pod["status"]["podIPs"]}
    return await_seen("another endpoint", slices, since, lambda found: set(timeline.ready_addresses(found)) - own)
