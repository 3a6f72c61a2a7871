#!/usr/bin/env python3
"""catalog_model.py [SEED...] [--without EPISODE,...]: the operator and the brokers' catalog, against a model.

Each seed shuffles the episodes of `DECK`, and runs them on a new cluster: RaftTopics, RaftGroups and RaftUsers are
edited, reverted and deleted, groups are removed and added, the owner of the catalog hangs, and the cluster is restored.
After each, every resource must be as declared under every broker name, or give the true reason. What was deleted must
be gone, and its successor must inherit nothing. A story ends at its first violation. Runs only in the bed.
"""

import argparse
import concurrent.futures
import contextlib
import copy
import json
import random
import signal

import mq
import operators
from application import Resource, User, leader_address, send_once
from backup import in_pod
from mq import e2e

# isort: split
import remoting

DECK = {
    "edit": 8,
    "revert": 3,
    "delete": 4,
    "refuse_a_field": 1,
    "revert_a_resize": 1,
    "lose_the_owner": 1,
    "remove_a_group": 2,
    "add_a_group": 1,
    "back_up": 1,
    "restore": 1,
}
RESOURCES = [("RaftTopic", "t0"), ("RaftTopic", "t1"), ("RaftGroup", "g0"), ("RaftUser", "u0"), ("RaftUser", "u1")]
DEFAULTS = {"RaftTopic": {"writeQueueNums": 8, "readQueueNums": 8, "perm": 6}, "RaftGroup": {"retryMaxTimes": 16}}
# The topic to which users send.
DOOR = "door"
GET_TOPIC_CONFIG, GET_GROUP_CONFIGS = 351, 201
# Unit: seconds.
SETTLE_TIMEOUT, DRAIN_TIMEOUT = 90, 240
ARCHIVE = {
    "backup": {"url": "file:///archive", "allowUnencrypted": True},
    "podTemplate": {
        "spec": {
            "volumes": [{"name": "archive", "persistentVolumeClaim": {"claimName": "archive"}}],
            "containers": [{"name": "broker", "volumeMounts": [{"name": "archive", "mountPath": "/archive"}]}],
        }
    },
}


class Violation(Exception):
    """The cluster differs from the model."""


def expect(what, look, seconds=SETTLE_TIMEOUT):
    """Waits until `look` finds nothing wrong."""
    found = []

    def is_right():
        try:
            found[:] = look()
        except (OSError, remoting.Failed) as error:
            found[:] = [repr(error)]
        return not found

    try:
        e2e.await_that(what, seconds, is_right)
    except e2e.Broken:
        raise Violation(f"{what}: {'; '.join(found)}") from None


def says(resource):
    """Returns reason and message of condition Ready for the newest generation."""
    ready = resource.status().get("conditions", [{}])[0]
    return f"{ready.get('reason')}: {ready.get('message')}"


def unless_it_says(resource, reason, words=""):
    said = says(resource)
    return [] if said.startswith(f"{reason}:") and words in said else [f"{resource.name} says {said}"]


class Shop:
    """The cluster, as an administrator and as clients see it."""

    def __init__(self, namespace, when_scaled):
        self.cluster, self.groups = mq.RaftCluster(namespace, "orders"), ["a", "b"]
        self.spec = {"auth": {}, "storage": {"size": "1Gi", "whenScaled": when_scaled}, **ARCHIVE}
        mq.delete_namespace(self.cluster.client, namespace)
        mq.make_namespace(self.cluster.client, namespace)
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archive"}}
        claim["spec"] = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.cluster.client.apply(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/archive", claim)
        self.apply().await_ready()
        self.admin = User(self.cluster, "admin", super=True).await_reason().security()
        Resource(self.cluster, "RaftTopic", DOOR).await_reason()

    def apply(self, drained=None, **spec):
        groups = [{"name": name, "drain": name == drained} for name in self.groups]
        return self.cluster.make(replicas=1, spec={**self.spec, **spec, "groups": groups})

    def kubectl(self, line):
        return mq.kubectl(*line.split(), f"--namespace={self.cluster.namespace}")

    def command(self, line):
        return in_pod(self.cluster.namespace, "orders-a-0", "/usr/local/bin/raftmq", *line.split())

    def catalog(self):
        with contextlib.suppress(ValueError):
            return json.JSONDecoder().raw_decode("{" + self.command("cluster catalog -o json").partition("{")[2])[0]
        return {"names": []}

    def address(self, group):
        return leader_address(mq.Group(self.cluster, group))

    def config(self, group, kind, name):
        """Returns a topic or consumer group under one broker name, with its attributes among its fields, or None."""
        with remoting.Connection(self.address(group), **self.admin) as connection:
            code = GET_TOPIC_CONFIG if kind == "RaftTopic" else GET_GROUP_CONFIGS
            header, body = connection.call(code, {"topic": name})
        if header["code"] == remoting.NO_PERMISSION:
            raise remoting.Failed(header.get("remark"))
        found = json.loads(body) if header["code"] == remoting.SUCCESS else None
        found = found["subscriptionGroupTable"].get(name) if kind == "RaftGroup" else found
        return found and {key: found[key] for key in DEFAULTS[kind]} | found.get("attributes", {})

    def lets_in(self, group, security):
        """Returns None if there is no clear answer."""
        code = send_once(mq.Group(self.cluster, group), DOOR, **security)
        return {remoting.SUCCESS: True, remoting.NO_PERMISSION: False}.get(code)


class Story:
    def __init__(self, seed):
        self.random, self.seed = random.Random(seed), seed
        self.shop = Shop(f"model-{seed}", self.random.choice(["Retain", "Delete"]))
        # By kind and name: the resources, their specifications with the newest last, and what the brokers must have.
        self.resources, self.specs, self.stored = {}, {}, {}
        # The keys of users, by name, and those of deleted ones.
        self.keys, self.dead_keys = {}, []
        self.backup = None

    def tell(self, without):
        deck = [episode for episode, count in DECK.items() if episode not in without for _ in range(count)]
        self.random.shuffle(deck)
        for key in RESOURCES:
            self.declare(key, self.any_spec(key))
        self.settle()
        self.back_up()
        for episode in [*deck, "begin_again"]:
            print(f"seed {self.seed}: {episode}")
            getattr(self, episode)()
            self.settle()
        mq.delete_namespace(self.shop.cluster.client, self.shop.cluster.namespace)

    def any_spec(self, key):
        pick, (kind, name) = self.random.choice, key
        if kind == "RaftUser":
            return {"disabled": pick([False, False, True]), "permissions": [{"topics": [DOOR], "actions": ["Pub"]}]}
        if kind == "RaftGroup":
            return pick([{}, {"retryMaxTimes": pick([1, 3, 5])}])
        queues = dict.fromkeys(("readQueueNums", "writeQueueNums"), pick([2, 4, 6]))
        attributes = pick([{}, {"dedup.window": pick(["10", "20"])}, {"retention.time": "1h", "accept.loss": "true"}])
        attributes |= {"message.type": "FIFO"} if name == "t0" else {}
        return pick([{}, queues, queues]) | ({"attributes": attributes} if attributes else {})

    def declare(self, key, spec):
        kind, name = key
        self.specs.setdefault(key, []).append(spec)
        if kind == "RaftUser":
            self.resources[key] = User(self.shop.cluster, name, **spec)
            return self.resources[key]
        self.resources[key] = Resource(self.shop.cluster, kind, name, deletionPolicy="Delete", **spec)
        self.store(key)
        return self.resources[key]

    def store(self, key):
        """What a resource leaves out keeps its value."""
        fields = dict(self.specs[key][-1])
        fields |= fields.pop("attributes", {})
        fields.pop("accept.loss", None)
        fields |= {"expiry": "never"} if key[0] == "RaftGroup" else {}
        self.stored[key] = (self.stored.get(key) or DEFAULTS[key[0]]) | fields

    def drop(self, key):
        self.resources.pop(key).delete().await_gone()
        del self.specs[key]
        if key[0] == "RaftUser":
            self.dead_keys.append(self.keys.pop(key))
        else:
            self.stored[key] = None

    def settle(self):
        expect("agreement with the model", lambda: self.wrong_reasons() or self.differences(self.shop.groups))

    def wrong_reasons(self):
        wrong = []
        for key, resource in self.resources.items():
            wrong += unless_it_says(resource, "Disabled" if self.specs[key][-1].get("disabled") else "Applied")
        if not wrong:
            users = {key: user for key, user in self.resources.items() if key[0] == "RaftUser"}
            self.keys = {key: user.security() for key, user in users.items()}
        return wrong

    def differences(self, groups):
        wrong = []
        for group in groups:
            for key, wanted in self.stored.items():
                if (found := self.shop.config(group, *key)) != wanted:
                    wrong.append(f"{group} has {key[1]} as {found}, not {wanted}")
            for key, security in self.keys.items():
                if (found := self.shop.lets_in(group, security)) != (not self.specs[key][-1]["disabled"]):
                    wrong.append(f"{group} lets {key[1]} in: {found}")
            wrong += [f"{group} takes a deleted key" for dead in self.dead_keys if self.shop.lets_in(group, dead)]
        return wrong

    def edit(self):
        key = self.random.choice(RESOURCES)
        self.declare(key, self.any_spec(key))

    def revert(self):
        if edited := [key for key, specs in self.specs.items() if len(specs) > 1]:
            key = self.random.choice(edited)
            self.declare(key, self.specs[key][-2])

    def delete(self):
        if self.resources:
            self.drop(self.random.choice(sorted(self.resources)))

    def begin_again(self):
        """Deletes everything, and declares it again without any field."""
        for key in RESOURCES:
            if key not in self.resources:
                self.declare(key, self.any_spec(key))
        self.settle()
        for key in RESOURCES:
            self.drop(key)
        self.settle()
        left = self.shop.catalog().get("partialTopics")
        expect("the catalog to have no deleted topic", lambda: left or [], 1)
        for key in self.stored:
            self.declare(key, {})

    def refuse_a_field(self):
        key = ("RaftTopic", "picky")
        self.declare(key, {"perm": 6}).await_reason()
        resource = self.declare(key, {"perm": 4, "attributes": {"retention.time": "soon", "dedup.window": "5"}})
        del self.stored[key]["retention.time"]
        look = lambda: unless_it_says(resource, "Refused", "soon") + self.differences(self.shop.groups)  # noqa: E731
        expect("a refused field to block no other", look)
        self.drop(key)

    def revert_a_resize(self):
        topic, group, shop = ("RaftTopic", "ledger"), ("RaftGroup", "slow"), self.shop

        def queues(count):
            spec = {"readQueueNums": count, "writeQueueNums": count, "attributes": {"message.type": "FIFO"}}
            return self.declare(topic, spec)

        queues(2).await_reason()
        self.declare(group, {}).await_reason()
        remoting.commit_offset(shop.address("a"), "slow", "ledger", 0, 0, **shop.admin)
        remoting.Client([shop.address("a")], **shop.admin).send("ledger", 0, "0" * 32)
        resource = queues(3)
        expect("a resize to name the stopped group", lambda: unless_it_says(resource, "Resizing", "group slow"))
        queues(2)
        self.settle()
        self.drop(topic)
        self.drop(group)

    def lose_the_owner(self):
        if len(self.shop.groups) == 1:
            self.add_a_group()
        key, (*others, owner) = ("RaftUser", "u0"), self.shop.groups
        self.declare(key, {**self.any_spec(key), "disabled": False})
        self.settle()
        # Not the first group, which runs the name servers.
        self.shop.command(f"cluster catalog move {owner}")
        expect("the catalog to move", lambda: ["it has not"] * (self.shop.catalog().get("owner") != owner))
        frozen = mq.Group(self.shop.cluster, owner)
        frozen.signal(f"orders-{owner}-0", signal.SIGSTOP)
        try:
            edited = self.random.choice(RESOURCES[:3])
            resource = self.declare(edited, self.any_spec(edited))
            user = self.declare(key, {**self.any_spec(key), "disabled": True})
            is_open = lambda: [one for one in others if self.shop.lets_in(one, self.keys[key]) is not False]  # noqa: E731
            expect("a disabled user to be refused by the other groups", is_open)
            expect("the reason", lambda: unless_it_says(user, "BrokersUnreachable", f"{owner} has no reachable leader"))
            if self.specs[edited][-2:-1] != self.specs[edited][-1:]:
                expect("the reason of an edit", lambda: unless_it_says(resource, "BrokersUnreachable", owner))
        finally:
            with contextlib.suppress(ProcessLookupError):
                frozen.signal(f"orders-{owner}-0", signal.SIGCONT)

    def add_a_group(self):
        if free := [name for name in "bc" if name not in self.shop.groups]:
            self.shop.groups.append(self.random.choice(free))
            self.shop.apply().await_ready()

    def remove_a_group(self):
        shop = self.shop
        if len(shop.groups) == 1:
            return
        name = self.random.choice(shop.groups[1:])

        def phases():
            return {group["name"]: group.get("drain") for group in shop.cluster.status()["groups"]}

        def unless(is_over):
            return [] if is_over else [shop.cluster.condition("Progressing")["message"]]

        # Nobody reads these messages, and the drain would wait for them.
        shop.command(f"topic purge {DOOR} --broker {name} --yes")
        shop.apply(drained=name)
        expect("the drain", lambda: unless(phases()[name] == "Drained"), DRAIN_TIMEOUT)
        shop.groups.remove(name)
        shop.apply()
        expect("the removal", lambda: unless(name not in phases()))
        shop.cluster.await_ready()
        if shop.spec["storage"]["whenScaled"] == "Delete":
            expect("the catalog to forget it", lambda: [name for one in shop.catalog()["names"] if one["name"] == name])

    def back_up(self):
        resource = Resource(self.shop.cluster, "RaftBackup", f"backup-{self.random.getrandbits(32)}")
        name = resource.await_reason("Completed").status()["backups"][0]["name"]
        self.backup = name, list(self.shop.groups), copy.deepcopy(self.stored)

    def restore(self):
        """Restores the last backup with today's resources, and with those of today's groups that it has."""
        shop, (name, groups, stored) = self.shop, self.backup
        shop.kubectl("delete raft orders --cascade=foreground")
        shop.kubectl("delete pvc --selector=raftmq.io/cluster=orders")
        shop.groups = [group for group in shop.groups if group in groups]
        shop.apply(restoreFrom={"backupName": name})
        # What was deleted since comes back with the backup, users included.
        self.stored, self.dead_keys = copy.deepcopy(stored), []
        for key in self.resources:
            if key[0] != "RaftUser":
                self.store(key)
        missing = sorted(set(groups) - set(shop.groups))

        def unless_named():
            ready = shop.cluster.condition("Ready")
            is_named = all(f"broker name {group}," in ready.get("message", "") for group in missing)
            return [] if ready.get("reason") == "GroupMissing" and is_named else [f"the cluster says {ready}"]

        if missing:
            expect("the groups that the catalog waits for to be named", unless_named, 2 * SETTLE_TIMEOUT)
            shop.kubectl(f"annotate raft orders raftmq.io/forget-groups={','.join(missing)}")
        shop.cluster.await_ready()
        self.settle()
        shop.kubectl("annotate raft orders raftmq.io/forget-groups-")
        shop.apply().await_ready()
        self.back_up()


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seeds", nargs="*", type=int, default=[1])
    parser.add_argument("--without", type=lambda text: text.split(","), default=[])
    given = parser.parse_args()

    def violation(seed):
        try:
            return Story(seed).tell(given.without)
        except (Violation, e2e.Broken) as error:
            return str(error)

    with operators.running(), concurrent.futures.ThreadPoolExecutor(len(given.seeds)) as pool:
        for seed, found in zip(given.seeds, pool.map(violation, given.seeds), strict=True):
            checks.check(not found, f"seed {seed}: every resource is as declared, or says why not", found)


if __name__ == "__main__":
    e2e.main(run)
