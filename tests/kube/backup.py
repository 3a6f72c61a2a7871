#!/usr/bin/env python3
"""backup.py [CASE...]: archives in a real S3 server, and clusters that come back from them. Runs only in the bed.

disaster     a secured cluster loses its namespace, and the same manifest brings it back, with keys, ports and CA
half         one of two groups is restored, and then the other
clone        a clone archives to the URL of its running original, which is then restored itself
points       clones of a backup and of a time; what cannot be restored; volumes with data are kept
outage       the bucket fails under a running cluster, a schedule of backups, and a restore of two groups
interrupted  a clone of three brokers, which are killed with the operators while they download and join
shapes       a single broker, and a master with its slave, lose their namespace and then all their volumes
"""

import base64
import datetime
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import time
import urllib.request

import control_plane
import mq
import operators
import plugin
from addresses import host
from application import APPLIED, Resource, User, leader_address
from mq import e2e

# isort: split
import remoting

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from support import s3, s3_faults
from support.s3_faults import Fault

TOPIC, FILLER, CONSUMERS = "paid", "filler", "billing"
ENCRYPTION_KEY = base64.b64encode(os.urandom(32)).decode()
OFTEN, SELDOM = {"archiveIntervalMillis": "500"}, {"archiveIntervalMillis": "60000"}
APP_KEY = "key-from-git"
NODE_PORT = 31_700
SENT, CONSUMED = 30, 12
BALLAST_MIB = 64
UNREAD = list(range(CONSUMED, SENT))


def manifest(bucket, namespace, name, **spec):
    """Returns everything that a cluster with an archive needs, for one `kubectl apply`."""
    backup = {"url": bucket.url("mq"), "credentialsSecretName": "bucket", "encryptionKeySecretName": "keys"}
    cluster = {"storage": {"size": "1Gi"}, "backup": backup, "restoreFrom": {"ifPresent": True}, **mq.OPEN, **spec}
    of_cluster = {"clusterRef": {"name": name}}
    ours = "raftmq.io/v1alpha1"
    items = [
        ("v1", "Secret", "bucket", {"stringData": bucket.credentials}),
        ("v1", "Secret", "keys", {"stringData": {"keys": ENCRYPTION_KEY}}),
        (ours, "RaftCluster", name, {"spec": cluster}),
        (ours, "RaftTopic", TOPIC, {"spec": {**of_cluster, "readQueueNums": 1, "writeQueueNums": 1}}),
        (ours, "RaftTopic", FILLER, {"spec": {**of_cluster, "readQueueNums": 1, "writeQueueNums": 1}}),
        (ours, "RaftGroup", CONSUMERS, {"spec": of_cluster}),
        ("v1", "Secret", "app-key", {"stringData": {"secretKey": f"{APP_KEY}\n"}}),
        (ours, "RaftUser", "app", {"spec": {**of_cluster, "super": True, "keySecretName": "app-key"}}),
    ]
    objects = [
        {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, **rest}
        for version, kind, name, rest in items
    ]
    first = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": mq.RESTRICTED}}
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": [first, *objects]})


class Shop:
    """A cluster from a manifest, and an application that uses it."""

    def __init__(self, bucket, namespace, name, **spec):
        self.manifest = manifest(bucket, namespace, name, **spec)
        self.cluster = mq.RaftCluster(namespace, name)
        self.security = {}

    def apply(self):
        mq.kubectl("apply", "--filename=-", text=self.manifest)
        return self

    def await_serving(self):
        self.cluster.await_ready()
        mq.kubectl("wait", "rafttopics,raftgroups", "--all", "--for=condition=Ready", *self.flags())
        self.user = User(self.cluster, "app", super=True, keySecretName="app-key")
        self.security = self.user.await_status("its Secret", lambda status: "secretName" in status).security()
        return self

    def flags(self):
        return [f"--namespace={self.cluster.namespace}", f"--timeout={APPLIED}s"]

    def await_reason(self, kind, reason):
        """Waits until a condition has this reason for the newest generation, and returns its message."""
        generation = self.cluster.resource()["metadata"]["generation"]

        def message():
            found = self.cluster.condition(kind)
            return (found.get("reason"), found.get("observedGeneration")) == (reason, generation) and found["message"]

        try:
            return e2e.await_that(reason, mq.READY_TIMEOUT, message)
        except e2e.Broken as error:
            raise e2e.Broken(f"{error}; {self.cluster.status()}") from error

    def addresses(self):
        return [leader_address(group) for group in self.cluster.groups().values()]

    def send(self, first, count):
        """Sends numbered messages to every group; returns the queue offsets that the last group gave them."""
        for address in self.addresses():
            client = remoting.Client([address], **self.security)
            offsets = [client.send(TOPIC, 0, key(number))[1] for number in range(first, first + count)]
        return offsets

    def fill(self):
        self.send(0, SENT)
        self.commit(CONSUMED)
        return self

    def commit(self, offset):
        """Sets the offset as mqadmin does. After a restore, a consumer would have to pull first."""
        fields = {"consumerGroup": CONSUMERS, "topic": TOPIC, "queueId": 0, "commitOffset": offset}
        for address in self.addresses():
            with remoting.Connection(address, **self.security) as connection:
                connection.write(remoting.UPDATE_CONSUMER_OFFSET, fields, language="JAVA")
                header, _ = connection.answer()
            if header["code"] != remoting.SUCCESS:
                raise e2e.Broken(f"the offset is refused: {header.get('remark')}")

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

    def await_archived(self):
        """Waits until the metrics say that the present moment can be restored, and returns it."""
        now = time.time()

        def has_passed(group):
            # The window of an idle group moves only twice a minute.
            remoting.Client([leader_address(group)], **self.security).send(FILLER, 0, key(0))
            return highest(group, "archive_restorable_until_timestamp_seconds") > now

        for group in self.cluster.groups().values():
            e2e.await_that(f"the archive of {group.name}", APPLIED, lambda group=group: has_passed(group))
        return now

    def back_up(self, name):
        """Makes a backup, after which everything is in the bucket. Returns its name."""
        return Resource(self.cluster, "RaftBackup", name).await_reason("Completed").status()["backups"][0]["name"]

    def page(self):
        command = ["kubectl", "raft", "status", self.cluster.name, f"--namespace={self.cluster.namespace}"]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def is_formed(self):
        return any("bootstrap" in group for group in self.cluster.status()["groups"])

    def delete(self):
        mq.delete_namespace(self.cluster.client, self.cluster.namespace)

    def check_restored(self, checks, what, sent=SENT):
        groups = len(self.addresses())
        checks.check(self.phases() == {"Restored"}, f"{what}: the status says so", self.cluster.status())
        unread = self.unread()
        is_same = unread == [list(range(CONSUMED, sent))] * groups
        checks.check(is_same, f"{what}: consumers continue at their offsets", unread)
        checks.check(self.send(sent, 1) == [sent], f"{what}: producers continue at the next queue offset")


def key(number):
    return f"BAC{number:029}"


def in_pod(namespace, pod, *command):
    """Returns the output of a command, as `kubectl exec` would; the bed has no kubelet for that."""
    pid = mq.process_of(namespace, pod)
    variables = pathlib.Path(f"/proc/{pid}/environ").read_text().split("\0")
    environment = dict(variable.split("=", 1) for variable in variables if variable)
    enter = [shutil.which("nsenter"), f"--target={pid}", "--mount", "--net", "--root", "--wd"]
    done = subprocess.run([*enter, *command], env=environment, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def highest(group, metric):
    """Returns the highest value that a broker of the group has for a metric."""
    values = []
    for pod in group.pods().values():
        url = f"http://{host(pod['status']['podIP'])}:{mq.PORT_HTTP}/metrics"
        with urllib.request.urlopen(url, timeout=10) as answer:
            values += re.findall(rf"\nraftmq_{metric} (\S+)", answer.read().decode())
    return max(map(float, values))


def disaster(checks, bucket, _running, namespace, _clones):
    outside = {"name": "out", "type": "NodePort"}
    spec = {"tls": {}, "auth": {}, "networkPolicy": {}, "config": OFTEN}
    spec["listeners"] = [outside | {"nodePorts": {"broker-a": NODE_PORT}}]
    spec["grpcListeners"] = [outside | {"nodePort": NODE_PORT + 10}]
    shop = Shop(bucket, namespace, "orders", **spec).apply().await_serving()
    checks.check(shop.phases() == {"Skipped"}, "with an empty bucket, the manifest starts an empty cluster")
    shop.fill().await_archived()
    timelines = shop.timelines()
    client, objects = shop.cluster.client, f"/api/v1/namespaces/{namespace}"
    ca, application = client.get(f"{objects}/secrets/orders-ca"), shop.user.secret()
    ca["metadata"] = {field: ca["metadata"][field] for field in ("name", "namespace", "labels")}
    shop.delete()
    from_git = json.loads(shop.manifest)
    from_git["items"].insert(1, ca)
    shop.manifest = json.dumps(from_git)
    shop.apply().await_serving().check_restored(checks, "a deleted namespace")
    checks.check(not shop.timelines() & timelines, "it archives to a new timeline")
    is_same = shop.user.secret() == application and application["secretKey"] == APP_KEY
    checks.check(is_same, "the application has the same key and CA")
    services = [client.get(f"{objects}/services/orders-{name}-out") for name in ("broker-a", "grpc")]
    ports = [port["nodePort"] - NODE_PORT for service in services for port in service["spec"]["ports"]]
    checks.check(ports == [0, 1, 2, 3, 10], "and the same node ports", ports)
    listed = in_pod(namespace, "orders-broker-a-0", "raftmq", "backup", "list")
    checks.check(all(timeline in listed for timeline in timelines), "a pod lists the archive", listed)

    client.patch(f"{objects}/secrets/app-key", {"stringData": {"secretKey": "next-key"}})
    # The operator does not watch Secrets.
    client.patch(shop.user.path, {"spec": {"rotation": {"graceSeconds": 600}}})
    e2e.await_that("the next key", APPLIED, lambda: shop.user.secret()["secretKey"] == "next-key")
    former, shop.security = shop.unread(), shop.user.security()
    checks.check(shop.unread() == former, "after a change of the key, both work")


def half(checks, bucket, _running, namespace, clones):
    both = [{"name": "a"}, {"name": "b"}]
    Shop(bucket, namespace, "twins", replicas=1, groups=both).apply().await_serving().fill().back_up("all")
    shop = Shop(bucket, clones, "twins", replicas=1, groups=both[:1]).apply()
    message = shop.await_reason("Ready", "GroupMissing")
    checks.check("broker name b," in message, "the cluster is not ready while its catalog waits for a group", message)
    message = shop.await_reason("Restored", "GroupsLeftOut")
    checks.check("also has group b" in message, "the status names the group that is left out", message)
    shop = Shop(bucket, clones, "twins", replicas=1, groups=both).apply()
    shop.await_reason("Restored", "Restored")
    shop.await_serving().check_restored(checks, "the group that is added")


def clone(checks, bucket, _, namespace, clones):
    shop = Shop(bucket, namespace, "carts", config=OFTEN).apply().await_serving()
    shop.fill().await_archived()
    timelines = shop.timelines()
    copy = Shop(bucket, clones, "carts", replicas=1, restoreFrom={}).apply().await_serving()
    copy.check_restored(checks, "a clone")
    copy.send(1000, 5)
    copy.commit(SENT)
    copy.back_up("own")
    checks.check(not copy.timelines() & timelines, "it archives to the same URL, in a timeline of its own")
    checks.check(shop.unread() == [UNREAD] and shop.timelines() == timelines, "the original is unchanged")

    shop.send(SENT, 2)
    shop.await_archived()
    shop.delete()
    shop.apply().await_serving().check_restored(checks, "the original, beside its clone", SENT + 2)
    told = shop.cluster.condition("Restored")
    is_own = told["status"] == "True" and all(timeline in told["message"] for timeline in timelines)
    checks.check(is_own, "it comes from its own timeline", told)
    checks.check(copy.unread() == [[SENT, *range(1000, 1005)]], "the clone goes on")


def points(checks, bucket, _, namespace, clones):
    shop = Shop(bucket, namespace, "ledger", replicas=1).apply().await_serving().fill()
    backup = shop.back_up("early")
    shop.send(SENT, 2)
    moment = datetime.datetime.fromtimestamp(shop.await_archived(), datetime.UTC).isoformat()
    shop.send(SENT + 2, 2)
    shop.await_archived()

    def drill(**source):
        return Shop(bucket, clones, "drill", replicas=1, restoreFrom={"clusterName": "ledger", **source}).apply()

    drill(clusterName="misspelt").await_reason("Ready", "NothingToRestore")
    message = drill(backupName="none", ifPresent=True).await_reason("Ready", "RestoreRefused")
    checks.check("there is no backup 'none'" in message, "a missing backup is no empty archive", message)
    drill(backupName=backup).await_serving().check_restored(checks, "a backup, after two corrections")
    mq.delete_namespace(shop.cluster.client, clones)
    drill(time=moment).await_serving().check_restored(checks, "a time", SENT + 2)

    shop.cluster.delete()
    e2e.await_that("the pods to end", mq.GONE_TIMEOUT, lambda: not mq.Group(shop.cluster, "broker-a").pods())
    shop = Shop(bucket, namespace, "ledger", replicas=1, restoreFrom={"backupName": backup}).apply().await_serving()
    is_kept = shop.unread() == [list(range(CONSUMED, SENT + 4))]
    told = shop.cluster.condition("Restored")
    checks.check(is_kept and told["reason"] == "HasData", "a volume with data is kept, and the status says so", told)


def outage(checks, bucket, running, namespace, _):
    shop = Shop(bucket, namespace, "stock", groups=[{"name": "a"}, {"name": "b"}]).apply().await_serving()
    schedule = Resource(shop.cluster, "RaftBackup", "often", schedule="* * * * *", keepHours=1)
    schedule.await_reason("Completed")
    with bucket.failing(Fault.RESET):
        shop.fill()
        backup = Resource(shop.cluster, "RaftBackup", "during-outage")
        shop.await_reason("Archiving", "ArchiveFailing")
        backup.await_reason("BrokersUnreachable")
        checks.check(shop.cluster.condition("Ready")["status"] == "True", "a cluster stays ready without its bucket")
        page = shop.page()
        checks.check("restorable from" in page and "ArchiveFailing" in page, "the plugin shows the archive", page)
    shop.await_reason("Archiving", "Archiving")
    backup.await_reason("Completed")
    schedule.await_status("two backups", lambda status: len(status.get("backups", [])) > 1)
    newest = schedule.status()["backups"][0]
    is_named = re.fullmatch(r"often-\d{8}-\d{4}00", newest["name"])
    checks.check(is_named and "expires" in newest, "a schedule makes backups that expire", newest)
    shop.delete()

    with bucket.failing(Fault.RESET):
        shop.apply().await_reason("Ready", "ArchiveUnreachable")
        running.kill()
        running.await_working()
        # Only an operator that has begun to work reports the next generation.
        shop.cluster.client.patch(shop.cluster.path, {"spec": {"replaceLostAfterMinutes": 60}})
        shop.await_reason("Ready", "ArchiveUnreachable")
        checks.check(not shop.is_formed(), "no group is formed while the bucket is unreachable")
    shop.await_serving().check_restored(checks, "two groups, once the bucket is back")


def interrupted(checks, bucket, running, namespace, clones):
    original = Shop(bucket, namespace, "large").apply().await_serving().fill()
    # The first and the last object are small, so that a slow bucket delays only the middle of the download.
    original.back_up("beginning")
    client = remoting.Client(original.addresses())
    for number in range(BALLAST_MIB):
        header = client.try_send(FILLER, 0, key(number), os.urandom(1 << 20))
        if header["code"] != remoting.SUCCESS:
            raise e2e.Broken(f"the ballast is refused: {header}")
    original.back_up("ballast")
    original.send(SENT, 1)
    original.back_up("all")
    before = original.cluster.status()["groups"][0]
    shop = Shop(bucket, clones, "large")
    with bucket.failing(Fault.SLOW_BYTES):
        shop.apply()
        group = shop.cluster.group()

        def await_download(words="restoring from the archive"):
            e2e.await_that("the download", mq.READY_TIMEOUT, lambda: words in shop.page())

        await_download("% of")
        shop.cluster.delete()
        e2e.await_that("the pods to end", mq.GONE_TIMEOUT, lambda: not group.pods())
        message = shop.apply().await_reason("Ready", "RestoreRefused")
        checks.check(not shop.is_formed(), "a new RaftCluster does not take over a part of a download")
        mq.kubectl(*re.search(r"`kubectl ([^`]*)`", message)[1].split())
        await_download("% of")
        running.kill()
        group.signal(f"{group.base}-0")
        running.await_working()
        shop.cluster.client.patch(shop.cluster.path, {"spec": {"replaceLostAfterMinutes": 60}})
        shop.await_reason("Ready", "Restoring")
        mq.kubectl("delete", "pods", "--all", *shop.flags())
        await_download()
        checks.check(not shop.is_formed() and shop.phases() == {"Restoring"}, "the group waits for its download")
    # The beginning of the log names the members of the original.
    joiner = f"{group.base}-1"
    e2e.await_that("a part of the log", APPLIED, lambda: (group.broker_status(joiner) or {}).get("appliedIndex"))
    group.signal(joiner)
    shop.await_serving().check_restored(checks, "an interrupted restore", SENT + 1)
    bounds = {remoting.queue_bounds(address, FILLER, 0)[1] for address in group.addresses()}
    checks.check(bounds == {BALLAST_MIB}, "every broker has the whole log", bounds)
    after = original.cluster.await_ready().status()["groups"][0]
    is_same = all(after[field] == before[field] for field in ("term", "members"))
    checks.check(is_same and original.unread() == [[*UNREAD, SENT]], "the original is unchanged", after)
    refused = highest(original.cluster.group(), "raft_refused_peers_total")
    checks.check(refused == 0, "no broker of the clone has called the original", refused)


def shapes(checks, bucket, _running, namespace, _clones):
    pair = {"replicas": 2, "mode": "MasterSlave"}
    for name, shape in [("single", {"replicas": 1}), ("master", {**pair, "replicas": 1}), ("pair", pair)]:
        shop = Shop(bucket, namespace, name, config=SELDOM, **shape).apply().await_serving()
        shop.back_up("empty")
        # The leader uploads these when it stops.
        shop.fill().delete()
        shop.apply().await_serving().check_restored(checks, f"{name}, a deleted namespace")
        shop.back_up("second")
        mq.kubectl("delete", "pvc", "--all", "--wait=false", *shop.flags())
        mq.kubectl("delete", "pods", "--all", *shop.flags())
        message = shop.await_reason("Available", "QuorumLost")
        mq.kubectl(*re.search(r"`kubectl ([^`]*=restore-[^`]*)`", message)[1].split(), *shop.flags()[:1])
        shop.await_serving().check_restored(checks, f"{name}, lost volumes", SENT + 1)
        shop.delete()


def run(checks):
    if not mq.IS_BED:
        raise e2e.Broken("the S3 server listens on the address of the bed")
    cases = {case.__name__: case for case in (disaster, half, clone, points, outage, interrupted, shapes)}
    with (
        e2e.temporary_folder() as folder,
        s3.seaweedfs(folder) as server,
        s3_faults.proxy(server, host=control_plane.NODE_IP) as bucket,
        plugin.installed(),
        operators.running() as running,
    ):
        for name in sys.argv[1:] or cases:
            namespaces = (f"backup-{name}", f"backup-{name}-clone")
            cases[name](checks, bucket, running, *namespaces)
            # Only finalizers need the operators, and a namespace takes long to go.
            for namespace in namespaces:
                mq.kubectl("delete", "mq", "--all", f"--namespace={namespace}", f"--timeout={mq.GONE_TIMEOUT}s")
                mq.kubectl("delete", "namespace", namespace, "--ignore-not-found", "--wait=false")


if __name__ == "__main__":
    e2e.main(run)
