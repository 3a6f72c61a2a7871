#!/usr/bin/env python3
"""shares.py: two tenants use one RaftCluster from their own namespaces (bed only).

The operator has the chart's Roles for a list of namespaces. Stock Java clients know nothing but their Secrets.
"""

import os
import pathlib
import subprocess
import tempfile

import control_plane
import java_clients
import mq
import operators
import rights
from application import APPLIED, Resource, User, leader_address, send_once
from component import Component
from mq import e2e

# isort: split
import remoting
from remoting import NO_PERMISSION, SUCCESS

OWNER, SHOP, BANK, STRANGER = SPACES = ["shares-owner", "shop", "bank", "stranger"]
RELEASE = "shares"
PORT = operators.PORT + 21
SHARED = "events"
ONE_QUEUE = {"readQueueNums": 1, "writeQueueNums": 1}
GET_TOPIC_CONFIG = 351


def watching(*options):
    return [f"--set=watchNamespaces={{{','.join(SPACES)}}}", *options]


def run(checks):
    client = mq.api.Api()
    operators.install_broker()
    operators.define()
    for namespace in [rights.NAMESPACE, *SPACES]:
        mq.make_namespace(client, namespace)
    lease, kubeconfig = rights.grant(client, RELEASE, *watching(f"--set=secrets.namespaces={{{OWNER},{SHOP}}}"))
    template = ["template", RELEASE, rights.CHART, f"--namespace={rights.NAMESPACE}", "--kube-version=1.32.0"]
    policies = mq.helm(*template, "--show-only=templates/rights.yaml", *watching())
    mq.kubectl("apply", "--filename=-", text=policies)
    arguments = [f"--namespaces={','.join(SPACES)}", f"--listen=127.0.0.1:{PORT}", "--resync-seconds=5"]
    arguments += [f"--lease-name={lease}", f"--lease-namespace={rights.NAMESPACE}"]
    program = [operators.binary("RAFTMQ_OPERATOR_BINARY"), "run", *arguments]
    operator = Component("operator-of-shares", program, {**os.environ, "KUBECONFIG": str(kubeconfig)})
    operator.start()
    try:
        e2e.await_that("the operator", APPLIED, lambda: control_plane.answers(f"http://127.0.0.1:{PORT}/readyz"))
        platform = Platform(checks)
        for case in [isolated, refused, stopped, narrowed, removed, namespace_deleted]:
            case(checks, platform)
        for namespace in SPACES:
            mq.delete_namespace(client, namespace)
    finally:
        operator.stop()
        mq.kubectl("delete", "--filename=-", text=policies)


def tenant(namespace, *actions, **share):
    shares = [{"topic": SHARED, "actions": actions, **share}] if actions else []
    return {"namespace": namespace, "prefix": f"{namespace}-", "shares": shares}


def rights_of(namespace, *on_shared):
    own = {"topics": [f"{namespace}-*", f"%DLQ%{namespace}-*"], "groups": [f"{namespace}-*"], "actions": ["Pub", "Sub"]}
    return [own, {"topics": [SHARED], "actions": on_shared}]


def message(resource):
    return resource.status()["conditions"][0]["message"]


class Platform:
    """A cluster with a shared topic, and two tenants with a topic and a user each."""

    def __init__(self, checks):
        self.tenants = [tenant(SHOP, "Pub", "Sub"), tenant(BANK, "Sub")]
        self.cluster = mq.RaftCluster(OWNER, "orders")
        self.cluster.make(["a", "b"], 1, {"tenants": self.tenants}, modes={}).await_ready()
        self.admin = User(self.cluster, "admin", super=True).await_reason().security()
        self.declare(None, SHARED).await_reason()
        self.topics = {one: self.declare(one, f"{one}-own").await_reason() for one in (SHOP, BANK)}
        self.shop = self.user(SHOP, "shop-app", permissions=rights_of(SHOP, "Pub", "Sub")).await_reason()
        self.bank = self.user(BANK, "bank-app", permissions=rights_of(BANK, "Sub")).await_reason("SecretNotWritten")
        checks.check("secrets.namespaces" in message(self.bank), "a missing right is named", message(self.bank))
        rights.grant(self.cluster.client, RELEASE, *watching())
        self.bank.await_reason()

    def declare(self, namespace, topic):
        return Resource(self.cluster, "RaftTopic", topic, namespace, deletionPolicy="Delete", **ONE_QUEUE)

    def user(self, namespace, name, **spec):
        return User(self.cluster, name, tenant=namespace, **spec)

    def change(self, **spec):
        self.cluster.client.patch(self.cluster.path, {"spec": spec})
        return self.cluster

    def codes(self, security, topic):
        return {send_once(group, topic, **security) for group in self.cluster.groups().values()}

    def topic(self, name):
        """Returns the configuration of a topic as text; empty if there is none."""
        with remoting.Connection(leader_address(self.cluster.group()), **self.admin) as connection:
            header, body = connection.call(GET_TOPIC_CONFIG, {"topic": name})
        return body.decode() if header["code"] == SUCCESS else ""


def java(user, group, *steps):
    with tempfile.TemporaryDirectory() as folder:
        for key, value in user.secret().items():
            pathlib.Path(folder, key).write_text(value)
        command = [java_clients.RUN, "client55", "compat.FromSecret", folder, group, *steps]
        lines = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=180).stdout.splitlines()
    return dict(line.split(" ", 1) for line in lines if line.startswith(steps))


def isolated(checks, platform):
    no = f"refused {NO_PERMISSION}"
    for user, other, of_send in [(platform.shop, BANK, "sent"), (platform.bank, SHOP, no)]:
        own = f"{user.namespace}-own"
        expected = {f"send:{own}": "sent", f"read:{own}": user.name, f"send:{SHARED}": of_send}
        expected |= {f"read:{SHARED}": "shop-app", f"send:{other}-own": no, f"read:{other}-own": no}
        found = java(user, f"{user.namespace}-readers", *expected)
        checks.check(found == expected, f"{user.name} uses its own topic and the shared one, and no other", found)


def refused(checks, platform):
    cluster, lane = platform.cluster, {"base": "bank-readers", "mark": {"property": "env", "value": "gray"}}
    for resource, reason in [
        (platform.declare(SHOP, SHARED), "NotAllowed"),
        (platform.declare(SHOP, "bank-own"), "NotAllowed"),
        (platform.declare(STRANGER, "shop-own"), "ClusterNotFound"),
        (Resource(cluster, "RaftGroup", "shop-gray", SHOP, lane=lane), "NotAllowed"),
        (platform.user(SHOP, "admin"), "NotAllowed"),
        (platform.user(SHOP, "shop-root", super=True), "NotAllowed"),
        (platform.user(SHOP, "shop-ops", permissions=[{"cluster": True, "actions": ["Get"]}]), "NotAllowed"),
        (platform.user(SHOP, "shop-all", permissions=[{"topics": ["*"], "actions": ["Sub"]}]), "NotAllowed"),
    ]:
        said = message(resource.await_reason(reason))
        has_secret = isinstance(resource, User) and resource.secret()
        resource.delete().await_gone()
        checks.check(f"namespace {BANK}" not in said and not has_secret, f"{resource.name} is refused: {said}")
    theirs = platform.declare(SHOP, "shop-audit").await_reason()
    ours = platform.declare(None, "shop-audit").await_reason("Conflict")
    theirs.delete().await_gone()
    ours.await_reason()
    platform.declare(SHOP, "shop-audit").await_reason("Conflict").delete().await_gone()
    left = [name for name in (SHARED, "shop-own", "bank-own", "shop-audit") if not platform.topic(name)]
    checks.check(not left, "no resource has deleted the topic of another", left)
    for prefix in ("shop", "RMQ"):
        try:
            platform.change(tenants=[*platform.tenants, {"namespace": STRANGER, "prefix": prefix}])
            said = ""
        except mq.api.ApiError as error:
            said = str(error)
        checks.check("prefix" in said, f"the prefix {prefix} is refused", said)
    platform.change(tenants=[*platform.tenants, tenant("elsewhere")])
    said = e2e.await_that("a word", APPLIED, lambda: "watchNamespaces" in cluster.condition("Ready")["message"])
    checks.check(said, "a tenant that the operator does not watch is named")


def stopped(checks, platform):
    address, security = leader_address(platform.cluster.group()), platform.bank.security()
    remoting.commit_offset(address, "bank-readers", SHARED, 0, 0, **security)
    platform.change(tenants=[platform.tenants[0], tenant(BANK, "Sub", unreadRetention="7d")]).await_ready()

    def named():
        return next(one for one in platform.cluster.status()["tenants"] if one["namespace"] == BANK).get(
            "stoppedGroups"
        )

    # A group counts as reading for 30 s after its last pull.
    found = e2e.await_that("a stopped group", APPLIED, named)
    checks.check(found == [{"topic": SHARED, "group": "bank-readers"}], "a stopped group is named", found)
    checks.check("retention.unread.bank-" in platform.topic(SHARED), "the topic limits its backlog")
    platform.change(tenants=platform.tenants).await_ready()
    checks.check("retention.unread" not in platform.topic(SHARED), "until the share has no limit any more")


def narrowed(checks, platform):
    """Takes a right away from a user, and from one whose resource was deleted without its finalizer."""
    orphan = platform.user(SHOP, "shop-orphan", permissions=rights_of(SHOP, "Pub")).await_reason()
    keys = [platform.shop.security(), orphan.security()]
    platform.change(paused=True)
    orphan.delete().await_reason("NotRevoked")
    orphan.client.patch(orphan.path, {"metadata": {"finalizers": None}})
    platform.change(paused=False, tenants=[tenant(SHOP, "Sub"), platform.tenants[1]]).await_ready()
    found = [(platform.codes(one, SHARED), platform.codes(one, "shop-own")) for one in keys]
    checks.check(found == [({NO_PERMISSION}, {SUCCESS})] * 2, "users lose that right alone", found)
    said = message(platform.shop.await_reason("NotAllowed"))
    checks.check(f"Pub on Topic:{SHARED}" in said, "the resource says which", said)


def removed(checks, platform):
    keys = platform.shop.security()
    platform.change(tenants=platform.tenants[1:]).await_ready()
    checks.check(platform.codes(keys, "shop-own") == {NO_PERMISSION}, "the users of a removed tenant are disabled")
    platform.topics[SHOP].await_reason("ClusterNotFound").delete().await_gone()
    platform.change(tenants=platform.tenants).await_ready()
    found = java(platform.shop.await_reason(), "shop-readers", "read:shop-own")
    checks.check("shop-app" in found["read:shop-own"], "it comes back with its key and its messages", found)


def namespace_deleted(checks, platform):
    client, keys, path = platform.cluster.client, platform.bank.security(), f"/api/v1/namespaces/{BANK}"
    platform.change(paused=True)
    client.call("DELETE", path)
    said = message(platform.topics[BANK].await_reason("DeletionWaits"))
    checks.check("paused" in said, "the deletion of a namespace says what it waits for", said)
    platform.bank.await_reason("NotRevoked")
    e2e.await_that("an attempt to delete the rights", APPLIED, lambda: "needs this right" in str(client.get(path)))
    platform.change(paused=False)
    e2e.await_that("the namespace to go", 2 * APPLIED, lambda: client.get(path) is None)
    is_done = not platform.topic("bank-own") and platform.codes(keys, "bank-own") == {NO_PERMISSION}
    checks.check(is_done, "then its topic is deleted, and its user too")


if __name__ == "__main__":
    e2e.main(run)
