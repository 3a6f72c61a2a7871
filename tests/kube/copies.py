#!/usr/bin/env python3
"""copies.py: a cluster on copies of another one's volumes leaves it alone, and becomes independent."""

import re
import shutil
import signal
import time
from contextlib import suppress

import mq
import operators
import volumes
from mq import e2e

# isort: split
import remoting

ORIGINAL, COPY, TOPIC, MESSAGES = "original", "copy", "copied", 50


def folder_of(group, pod):
    claim = group.client.get(group.core("persistentvolumeclaims", f"data-{pod}"))
    return volumes.FOLDER / f"pvc-{claim['metadata']['uid']}"


def copy_volumes(group):
    """Creates claims in the other namespace, with the contents of the group's."""
    target = mq.Group(mq.RaftCluster(COPY, "orders"), "broker-a")
    mq.make_namespace(group.client, COPY)
    for pod in group.pods():
        claim = {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": f"data-{pod}"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        }
        group.client.apply(target.core("persistentvolumeclaims", f"data-{pod}"), claim)
        source, folder = folder_of(group, pod), folder_of(target, pod)
        shutil.copytree(source, folder, dirs_exist_ok=True)
        for path in [folder, *folder.rglob("*")]:
            owner = (source / path.relative_to(folder)).stat()
            shutil.chown(path, owner.st_uid, owner.st_gid)


def send(group, count):
    client = remoting.Client([group.addresses()[list(group.pods()).index(group.await_leader())]])
    for number in range(count):
        client.send(TOPIC, 0, f"{number:032X}")


def end_of(group):
    group.await_caught_up()
    with suppress(remoting.Failed):
        return remoting.queue_bounds(group.addresses()[0], TOPIC, 0)


def take_the_named_step(checks, copy):
    def command():
        return re.search("`kubectl (.*)`", copy.condition("Available").get("message", ""))

    step = e2e.await_that("the status to name a step", mq.READY_TIMEOUT, command)
    print(step.string)
    reasons = [copy.condition(kind)["reason"] for kind in ("Available", "Degraded")]
    checks.check(reasons == ["VolumesCopied"] * 2, "the status says that the volumes are copies", reasons)
    mq.kubectl(*step[1].split())


def clone(checks, mode, replicas):
    shape = {"replicas": replicas, "spec": {"mode": mode}}
    original = mq.RaftCluster(ORIGINAL, "orders").make(**shape).await_ready().group()
    remoting.create_topic(original.addresses()[0], TOPIC, 1)
    send(original, MESSAGES)
    original.await_caught_up()
    copy_volumes(original)
    copy = mq.RaftCluster(COPY, "orders").make(**shape)
    group, pods = copy.group(), list(original.pods())
    e2e.await_that("the copy to run", mq.READY_TIMEOUT, lambda: all(map(group.broker_status, pods)))
    leader = original.await_leader()
    original.signal(leader, signal.SIGSTOP)
    time.sleep(4)
    original.signal(leader, signal.SIGCONT)
    if mode == "Raft" and replicas > 1:
        checks.check(group.leader() is None, "no copy is elected while the original's leader is paused")
        take_the_named_step(checks, copy)

    def is_independent():
        status = group.broker_status(group.leader() or pods[0]) or {"voters": [], "learners": []}
        members = status["voters"] + (status["learners"] if mode == "MasterSlave" else [])
        return len(members) == replicas and all(f".{COPY}." in member["address"] for member in members)

    e2e.await_that("the copy to have its own members", mq.READY_TIMEOUT, is_independent)
    copy.await_ready()
    send(original, 1)
    send(group, 2)
    ends = end_of(original), end_of(group)
    wanted = (0, MESSAGES + 1), (0, MESSAGES + 2)
    checks.check(ends == wanted, f"{mode} with {replicas}: both have all messages, and only their own new ones", ends)
    for namespace in (ORIGINAL, COPY):
        mq.delete_namespace(original.client, namespace)


def run(checks):
    with operators.running():
        for mode, replicas in [("Raft", 3), ("Raft", 1), ("MasterSlave", 2)]:
            clone(checks, mode, replicas)


if __name__ == "__main__":
    e2e.main(run)
