#!/usr/bin/env python3
"""causes.py [CASE...]: the status names what is wrong at the brokers or around them, and nothing else (bed only).

full       the volumes are full, and have room again
added      the cluster stays available while a group is added; its members share the one node of the bed
secret     the Secret of the bucket is deleted
sign-in    the brokers refuse the operator
"""

import os
import signal
import subprocess
import sys

import capsule
import control_plane
import mq
import operators
import truth
import volumes
from mq import e2e

# isort: split
import remoting

NAMESPACE = "causes"
DISK_MIB = 300
SECURED = "raftmq.io/auth"


def said(checks: e2e.Checks, what: str, cluster: mq.RaftCluster, *expected: str) -> None:
    ok, shown = truth.await_said(cluster, *expected)
    checks.check(ok, what, shown)
    print(f"  {cluster.condition(expected[0]).get('message')}")


def full(checks: e2e.Checks, cluster: mq.RaftCluster, _: operators.InBed) -> None:
    """The volumes of a new cluster are folders on one small disk."""
    disk, small = capsule.INSIDE / "small-disk", mq.RaftCluster(NAMESPACE, "small")
    disk.mkdir(exist_ok=True)
    control_plane.run("mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "tmpfs", disk)
    names = [f"small-{ordinal}" for ordinal in range(3)]
    try:
        for ordinal, name in enumerate(names):
            (disk / name).mkdir()
            (volumes.FOLDER / name).symlink_to(disk / name)
            term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "small"}
            claim = {"namespace": NAMESPACE, "name": f"data-small-broker-a-{ordinal}"}
            place = {"local": {"path": str(disk / name)}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}
            volume = {"metadata": {"name": name}, "spec": {**spec, **place, "claimRef": claim}}
            cluster.client.call("POST", "/api/v1/persistentvolumes", volume)
        storage = {"size": "1Gi", "storageClassName": "small", "whenDeleted": "Delete"}
        small.make(spec={"storage": storage, "config": {"cleanFileForciblyEnable": "false"}}).await_ready()
        address = f"{small.group().service_address()}:{mq.PORT_REMOTING}"
        remoting.create_topic(address, "fill", 1)
        room = os.statvfs(disk)
        with (disk / "ballast").open("wb") as ballast:
            os.posix_fallocate(ballast.fileno(), 0, room.f_bavail * room.f_frsize - (DISK_MIB << 20) // 50)
        said(checks, "full volumes end Available", small, "Available", "False", "DiskFull", "refuses sends")
        said(checks, "and Ready", small, "Ready", "False", "DiskFull")
        answer = remoting.Client([address]).try_send("fill", 0, "key")
        checks.check(answer["code"] != remoting.SUCCESS, "sends are indeed refused", answer)
        page = plugin_status(small)
        checks.check("TAKES NO MESSAGES" in page and ": DiskFull: " in page, "the plugin shows the problem", page)
        (disk / "ballast").unlink()
        small.await_ready().delete()
    finally:
        mq.kubectl("delete", "persistentvolume", *names, "--ignore-not-found", "--wait=false")
        for name in names:
            (volumes.FOLDER / name).unlink(missing_ok=True)
        control_plane.run("umount", "--lazy", disk)


def plugin_status(cluster: mq.RaftCluster) -> str:
    command = [operators.binary("RAFTMQ_OPERATOR_BINARY"), "kubectl", "status", cluster.name, "-n", NAMESPACE]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def added(checks: e2e.Checks, cluster: mq.RaftCluster, _: operators.InBed) -> None:
    said(checks, "members on one node are named", cluster, "Spread", "False", "SharedNode", control_plane.NODE_NAME)
    version = cluster.resource()["metadata"]["resourceVersion"]
    cluster.client.patch(cluster.path, {"spec": {"groups": [{"name": "broker-a"}, {"name": "broker-b"}]}})
    cluster.await_ready()
    seen, last = [], cluster.resource()["metadata"]["resourceVersion"]
    for _kind, found in cluster.client.events(f"{mq.RESOURCES}/{NAMESPACE}/raftclusters", version):
        if found["metadata"]["name"] == cluster.name:
            seen += [one for one in found["status"]["conditions"] if one["type"] == "Available"]
        if found["metadata"]["resourceVersion"] == last:
            break
    lapses = [one for one in seen if one["status"] != "True"]
    checks.check(not lapses, f"each of {len(seen)} statuses is Available while a group is added", lapses)


def secret(checks: e2e.Checks, cluster: mq.RaftCluster, _: operators.InBed) -> None:
    """No bucket is needed: the pods of a paused cluster do not get the URL."""
    path = cluster.group().core("secrets", "bucket")
    cluster.client.apply(path, {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "bucket"}})
    backup = {"url": "s3://bucket/mq?endpoint=http://127.0.0.1:1&region=none", "credentialsSecretName": "bucket"}
    cluster.client.patch(cluster.path, {"spec": {"paused": True, "backup": backup}})
    said(checks, "the cluster is paused", cluster, "Paused", "True", "Paused")
    said(checks, "a Secret that exists is no trouble", cluster, "Degraded", "False", "Healthy")
    cluster.client.call("DELETE", path)
    said(
        checks, "a deleted Secret of the bucket is named", cluster, "Degraded", "True", "SecretMissing", "Secret bucket"
    )
    cluster.client.patch(cluster.path, {"spec": {"paused": False, "backup": None}})
    cluster.await_ready()


def sign_in(checks: e2e.Checks, cluster: mq.RaftCluster, both: operators.InBed) -> None:
    """Without the annotation of a pod, new operators come without credentials."""
    cluster.client.patch(cluster.path, {"spec": {"paused": True}})
    said(checks, "the cluster is paused", cluster, "Paused", "True", "Paused")
    group = cluster.group()
    pods = {name: pod["metadata"]["annotations"][SECURED] for name, pod in group.pods().items()}
    for name in pods:
        cluster.client.patch(group.core("pods", name), {"metadata": {"annotations": {SECURED: None}}})
    for process in both.processes().values():
        os.kill(process, signal.SIGTERM)
    said(checks, "a refused sign-in is said as such", cluster, "Available", "Unknown", "SignInRefused", *pods)
    for name, value in pods.items():
        cluster.client.patch(group.core("pods", name), {"metadata": {"annotations": {SECURED: value}}})
    cluster.client.patch(cluster.path, {"spec": {"paused": False}})
    cluster.await_ready()


CASES = {"full": full, "added": added, "secret": secret, "sign-in": sign_in}


def run(checks: e2e.Checks) -> None:
    client = mq.api.Api()
    with operators.running() as both:
        mq.delete_namespace(client, NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(spec={"auth": {}}).await_ready()
        for name in sys.argv[1:] or CASES:
            CASES[name](checks, cluster, both)
        mq.delete_namespace(client, NAMESPACE)


if __name__ == "__main__":
    e2e.main(run)
