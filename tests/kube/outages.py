"""Scenarios of nodes.py in which a machine loses its power or its network."""

import itertools
import json
import time

import machines
import mq
from scene import Bounds, await_moved, await_seen, await_that, machine_of

# From the cut. Kubernetes itself notices a dead node after 40 s or more.
ENDPOINT = Bounds(goal=2, limit=10)
NOT_READY = Bounds(goal=5, limit=30)
# A client has the timeout of its request, and 30 s until it asks for routes. It must not need to ask twice.
CLIENTS = {"producer": Bounds(goal=3, limit=25).plus(30), "consumer": Bounds(goal=30, limit=50).plus(30)}

# Outside, the name server of a client may be the broker on the dead node. That costs one more request for routes.
OUTSIDE = {"producer": Bounds(goal=33, limit=40).plus(30), "consumer": CLIENTS["consumer"]}

# Messages that begin this soon after a cut may still have passed. Unit: seconds.
CUTTING = 0.5

# The worst moments for a cut, from a client's refresh of its routes. Just after it, the client is still connected to a
# name server. Just before it, there is no new leader yet, and Services still lead to the dead node. Unit: seconds.
WORST_MOMENTS = [(name, offset) for name in ("go", "java48") for offset in (0.3, -0.5, -1.5)]


def power_off(scene):
    """the leader's node loses power, and stays off until every client has resumed"""
    moments = itertools.cycle(WORST_MOMENTS)

    def at_a_worst_moment(machine):
        name, offset = next(moments)
        scene.fleet.await_refresh(name, offset - machines.NFT_START)
        return machine.power_off()

    for number in range(1, scene.options.rounds + 1):
        lose_leader(scene, f"power-off {number}", at_a_worst_moment)


def partition(scene):
    """a follower's node is cut from the other workers; then the leader's; then the leader's from all nodes"""
    leading = machine_of(scene.leader())
    follower = next(machine for machine in machines.WORKERS if machine is not leading)
    with scene.fleet.undisturbed(scene.checks, "a follower cut from the workers"):
        try:
            cut_from_workers(follower)
            time.sleep(scene.options.seconds)
        finally:
            follower.repair()
        scene.settle()
    lose_leader(scene, "the leader cut from the workers", cut_from_workers)
    lose_leader(scene, "the leader cut from all nodes", lambda machine: machine.filter("drop", "drop"))


def cut_from_workers(machine):
    return machine.cut_from(other for other in machines.WORKERS if other is not machine)


def lose_leader(scene, what, fault):
    pod, checks = scene.leader(), scene.checks
    machine = machine_of(pod)
    try:
        with scene.watching_endpoint() as slices:
            cut = fault(machine)
            print(f"{what}: {machine.name} at {time.strftime('%T')}")
            moved = await_moved(slices, cut, pod)
            resumed = scene.fleet.resumed(cut + CUTTING)
            writes = sum(at > cut for at, _ in slices)
    finally:
        machine.repair()
    print(f"{what}: {writes} writes of the endpoint")
    scene.timed(f"{what}: the endpoint moves", moved, ENDPOINT)
    for name, times in resumed.items():
        checks.check(None not in times, f"{what}: {name} resumes without that node", times)
        for (role, bounds), seconds in zip((OUTSIDE if scene.options.outside else CLIENTS).items(), times, strict=True):
            if seconds is not None:
                scene.timed(f"{what}: the {role} of {name} resumes", seconds + CUTTING, bounds)
    scene.settle()


def api_server(scene):
    """the leader's node cannot reach the API server, until Kubernetes has taken it for dead"""
    machine = machine_of(scene.leader())
    with scene.fleet.undisturbed(scene.checks, "the leader's node cut from the API server"):
        try:
            machine.cut_from_api_server()
            scene.await_given_up(machine)
            time.sleep(scene.options.seconds)
        finally:
            machine.repair()
        scene.settle()


def dead_node(scene):
    """the node of the operator with the lease loses power; the status must say so"""
    machine = machine_of(scene.reconciler())

    def conditions(resource):
        return {entry["type"]: entry for entry in resource["status"]["conditions"]}

    def names_node(resource):
        return machine.name in json.dumps(conditions(resource))

    try:
        with scene.watching_cluster() as seen:
            cut = machine.power_off()
            seconds = await_seen("Ready to end", seen, cut, lambda now: conditions(now)["Ready"]["status"] != "True")
            scene.timed("a power-off ends Ready", seconds, NOT_READY)
            name = next(name for name, pod in scene.group.pods().items() if machine_of(pod) is machine)
            scene.await_given_up(machine)
            print(scene.cluster.condition("Degraded")["message"])
            # Kubernetes would do this after five minutes.
            scene.group.delete_pod(name)
            time.sleep(scene.options.seconds)
            last = seen[-1][1]
            print(conditions(last)["Degraded"]["message"])
            scene.checks.check(names_node(last), "the status names the dead node", conditions(last))
            scene.checks.check(conditions(last)["Available"]["status"] == "True", "the cluster stays available")
    finally:
        machine.repair()
    scene.settle()


def lost_node(scene):
    """a dead node is deleted, as by an autoscaler, and its broker is replaced on another; must come last"""
    pod = scene.leader()
    machine, name = machine_of(pod), pod["metadata"]["name"]
    scene.client.patch(scene.cluster.path, {"spec": {"replaceLostAfterMinutes": 1}})
    scene.cluster.await_ready()
    cut = machine.power_off()
    mq.kubectl("delete", "node", machine.name)
    said = []

    def is_replaced():
        message = scene.cluster.condition("Degraded")["message"]
        if message not in said:
            said.append(message)
            print(f"after {time.time() - cut:.0f} s: {message}")
        now = scene.group.pods().get(name)
        return now and mq.is_ready(now) and machine_of(now) is not machine

    try:
        await_that(f"{name} on another node", is_replaced)
        scene.cluster.await_ready()
    finally:
        machine.repair()
    is_announced = any(machine.name in message and "takes its place" in message for message in said)
    scene.checks.check(is_announced, "the status named the node and the coming replacement", said)
    scene.settle()
