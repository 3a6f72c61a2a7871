#!/usr/bin/env python3
"""backup.py [CASE...]: archives in a real S3 server, and clusters that come back from them. Runs only in the bed.

  disaster   a secured cluster with two groups loses its namespace, and the same manifest brings it back, also if the
             bucket is unreachable at first; RaftBackups; a clone beside the running original
  disks      a single broker, and a master with its slave, lose all their volumes
"""

import base64
import contextlib
import json
import os
import pathlib
import re
import subprocess
import sys

import control_plane
import mq
import operators
import plugin
from application import APPLIED, Resource, User, leader_address
from mq import e2e

# isort: split
import remoting

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from support import s3

NAMESPACE, CLONES, TOPIC, CONSUMERS = "shop", "staging", "paid", "billing"
ENCRYPTION_KEY = base64.b64encode(os.urandom(32)).decode()
SENT, CONSUMED = 30, 12


def manifest(server, namespace, name, **spec):
    """Returns everything that a cluster with an archive needs, for one `kubectl apply`."""
    backup = {"url": server.url("mq"), "credentialsSecretName": "bucket", "encryptionKeySecretName": "keys"}
    cluster = {"storage": {"size": "1Gi"}, "backup": backup, "restoreFrom": {"ifPresent": True}, **spec}
    of_cluster = {"clusterRef": {"name": name}}
    ours = "raftmq.io/v1alpha1"
    items = [
        ("v1", "Secret", "bucket", {"stringData": server.credentials}),
        ("v1", "Secret", "keys", {"stringData": {"keys": ENCRYPTION_KEY}}),
        (ours, "RaftCluster", name, {"spec": cluster}),
        (ours, "RaftTopic", TOPIC, {"spec": {**of_cluster, "readQueueNums": 1, "writeQueueNums": 1}}),
        (ours, "RaftGroup", CONSUMERS, {"spec": of_cluster}),
        (ours, "RaftUser", "app", {"spec": {**of_cluster, "super": True}}),
    ]
    objects = [
        {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, **rest}
        for version, kind, name, rest in items
    ]
    first = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": [first, *objects]})


class Shop:
    """A cluster from a manifest, and an application that uses it."""

    def __init__(self, server, namespace, name="orders", **spec):
        self.manifest = manifest(server, namespace, name, **spec)
        self.cluster = mq.RaftCluster(namespace, name)
        self.security = {}

    def apply(self):
        mq.kubectl("apply", "--filename=-", text=self.manifest)
        return self

    def await_serving(self):
        self.cluster.await_ready()
        mq.kubectl("wait", "rafttopics,raftgroups", "--all", "--for=condition=Ready", *self.flags())
        user = User(self.cluster, "app", super=True).await_status("its Secret", lambda status: "secretName" in status)
        self.security = user.security()
        return self

    def flags(self):
        return [f"--namespace={self.cluster.namespace}", f"--timeout={APPLIED}s"]

    def await_reason(self, kind, reason):
        """Waits until a condition has this reason, and returns its message."""
        try:
            e2e.await_that(reason, mq.READY_TIMEOUT, lambda: self.cluster.condition(kind).get("reason") == reason)
        except e2e.Broken as error:
            raise e2e.Broken(f"{error}; {self.cluster.status()}") from error
        return self.cluster.condition(kind)["message"]

    def addresses(self):
        return [leader_address(group) for group in self.cluster.groups().values()]

    def send(self, first, count):
        """Sends numbered messages to every group; returns the queue offsets that the last group gave them."""
        for address in self.addresses():
            client = remoting.Client([address], **self.security)
            offsets = [client.send(TOPIC, 0, key(number))[1] for number in range(first, first + count)]
        return offsets

    def commit(self, offset):
        for address in self.addresses():
            remoting.commit_offset(address, CONSUMERS, TOPIC, 0, offset, **self.security)

    def unread(self):
        """Returns for each group the numbers of the messages that a consumer gets when it continues."""
        found = []
        for address in self.addresses():
            offset = remoting.committed_offset(address, CONSUMERS, TOPIC, 0, **self.security)
            with remoting.Connection(address, **self.security) as connection:
                _, messages = remoting.pull(connection, TOPIC, 0, offset)
            found.append([int(number) for number in re.findall(rb"BAC(\d{29})", messages)])
        return found

    def phases(self):
        return {group["restore"]["phase"] for group in self.cluster.status()["groups"]}

    def timelines(self):
        """Waits until all groups report their archive, and returns their timelines."""

        def reported():
            archives = [group.get("archive") for group in self.cluster.status()["groups"]]
            return all(archives) and {archive["timeline"] for archive in archives}

        return e2e.await_that("the archives in the status", APPLIED, reported)

    def back_up(self, name):
        """Makes a backup, after which everything is in the bucket. Returns its name."""
        return Resource(self.cluster, "RaftBackup", name).await_reason("Completed").status()["backups"][0]["name"]

    def delete(self):
        mq.delete_namespace(self.cluster.client, self.cluster.namespace)


def key(number):
    return f"BAC{number:029}"


@contextlib.contextmanager
def unreachable(server):
    """Makes the bed's network refuse connections to the S3 server."""
    port = re.search(r"endpoint=http://[^&]*:(\d+)", server.url(""))[1]
    rule = f"type filter hook input priority 0; tcp dport {port} reject with tcp reset;"
    table = f"table inet bucket {{ chain input {{ {rule} }}; }}\n"
    subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete", "table", "inet", "bucket"], check=True)


def disaster(checks, server, running):
    groups = [{"name": "a"}, {"name": "b"}]
    shop = Shop(server, NAMESPACE, groups=groups, tls={}, auth={}, networkPolicy={}).apply().await_serving()
    checks.check(shop.phases() == {"Skipped"}, "with an empty bucket, the manifest starts an empty cluster")
    shop.send(0, SENT - 10)
    shop.commit(CONSUMED - 10)
    early = shop.back_up("early")
    shop.send(SENT - 10, 10)
    shop.commit(CONSUMED)
    shop.back_up("late")
    shop.await_reason("Archiving", "Archiving")
    old_timelines, old_objects = shop.timelines(), set(server.objects())
    shop.delete()
    checks.check(old_objects <= set(server.objects()), "the archive outlasts its namespace")

    with unreachable(server):
        print(shop.apply().await_reason("Ready", "ArchiveUnreachable"))
        running.kill()
        running.await_working()
        pods = [(group, pod) for group in shop.cluster.groups().values() for pod in group.pods()]
        is_formed = any("bootstrap" in group for group in shop.cluster.status()["groups"])
        checks.check(len(pods) == 6 and not is_formed, "no group is formed while the bucket is unreachable")
    shop.await_serving()
    checks.check(shop.phases() == {"Restored"}, "the same manifest restores both groups", shop.cluster.status())
    unread = shop.unread()
    checks.check(unread == [list(range(CONSUMED, SENT))] * 2, "consumers continue at their offsets", unread)
    checks.check(shop.send(SENT, 1) == [SENT], "producers continue at the next queue offset")
    checks.check(not shop.timelines() & old_timelines, "the restored groups archive to new timelines")

    schedule = Resource(shop.cluster, "RaftBackup", "often", schedule="* * * * *", keepHours=1)
    clone(checks, server, shop, early)
    schedule.await_status("two backups", lambda status: len(status.get("backups", [])) > 1)
    backups = schedule.status()["backups"]
    is_named = re.fullmatch(r"often-\d{8}-\d{4}00", backups[0]["name"])
    checks.check(is_named and "expires" in backups[0], "a schedule makes backups that expire", backups)
    schedule.delete().await_gone()
    outage(checks, server, shop)
    shop.delete()


def clone(checks, server, shop, backup):
    """Restores a backup of the timeline before the disaster, and then the original's newest state."""
    timelines, objects = shop.timelines(), set(server.objects())
    shape = {"groups": [{"name": "a"}, {"name": "b"}], "replicas": 1}
    copy = Shop(server, CLONES, restoreFrom={"clusterName": "misspelt"}, **shape).apply()
    print(copy.await_reason("Ready", "NothingToRestore"))
    copy = Shop(server, CLONES, restoreFrom={"backupName": backup}, **shape).apply().await_serving()
    unread = copy.unread()
    checks.check(unread == [list(range(CONSUMED - 10, SENT - 10))] * 2, "a clone has the state of its backup", unread)
    copy.send(1000, 5)
    copy.back_up("own")
    checks.check(not copy.timelines() & timelines, "it archives to the same URL, in timelines of its own")
    copy.delete()
    shop.send(SENT + 1, 1)
    shop.back_up("after-clone")
    expected = [list(range(CONSUMED, SENT + 2))] * 2
    checks.check(shop.unread() == expected and shop.timelines() == timelines, "the original goes on unchanged")
    checks.check(objects <= set(server.objects()), "its archive has lost no object")
    shop.delete()
    unread = shop.apply().await_serving().unread()
    checks.check(unread == expected, "the original is restored from its own timeline, not the clone's", unread)


def outage(checks, server, shop):
    with unreachable(server):
        shop.send(SENT + 2, 1)
        backup = Resource(shop.cluster, "RaftBackup", "during-outage")
        print(shop.await_reason("Archiving", "ArchiveFailing"))
        backup.await_reason("BrokersUnreachable")
        checks.check(shop.cluster.condition("Ready")["status"] == "True", "a cluster stays ready without its bucket")
        command = ["kubectl", "raft", "status", "orders", f"--namespace={NAMESPACE}"]
        page = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        checks.check("restorable from" in page and "ArchiveFailing" in page, "the plugin shows the archive", page)
    shop.await_reason("Archiving", "Archiving")
    checks.check(backup.await_reason("Completed"), "archive and backup catch up when the bucket is back")


def disks(checks, server, _):
    for name, shape in [("single", {"replicas": 1}), ("pair", {"replicas": 2, "mode": "MasterSlave"})]:
        shop = Shop(server, NAMESPACE, name, **shape).apply().await_serving()
        shop.send(0, SENT)
        shop.commit(CONSUMED)
        shop.back_up("all")
        mq.kubectl("delete", "pvc", "--all", "--wait=false", *shop.flags())
        mq.kubectl("delete", "pods", "--all", *shop.flags())
        message = shop.await_reason("Available", "QuorumLost")
        mq.kubectl(*re.search(r"`kubectl ([^`]*=restore-[^`]*)`", message)[1].split(), *shop.flags()[:1])
        e2e.await_that("the restore", mq.READY_TIMEOUT, lambda shop=shop: shop.phases() == {"Restored"})
        shop.cluster.await_ready()
        unread = shop.unread()
        checks.check(unread == [list(range(CONSUMED, SENT))], f"{name}: lost volumes are restored on request", unread)
        checks.check(shop.send(SENT, 1) == [SENT], f"{name}: it takes messages again")
        shop.delete()


def run(checks):
    if not mq.IS_BED:
        raise e2e.Broken("this changes the firewall, so it runs only in the bed")
    cases = {"disaster": disaster, "disks": disks}
    with (
        e2e.temporary_folder() as folder,
        s3.seaweedfs(folder, host=control_plane.NODE_IP) as server,
        plugin.installed(),
        operators.running() as running,
    ):
        for name in sys.argv[1:] or cases:
            cases[name](checks, server, running)


if __name__ == "__main__":
    e2e.main(run)
