#!/usr/bin/env python3
"""invalid.py: the API server must refuse invalid resources with a helpful message.

It only validates them (server-side dry run). One real resource of each kind is created to test invalid changes; the
cluster is paused.
"""

import copy

import mq
import operators
from mq import e2e

NAMESPACE = "invalid"

GOOD = {
    "apiVersion": "raftmq.io/v1alpha1",
    "kind": "RaftCluster",
    "metadata": {"name": "good", "namespace": NAMESPACE},
    "spec": {"paused": True, "storage": {"size": "10Gi"}, "groups": [{"name": "broker-a"}, {"name": "broker-b"}]},
}

LISTENER = {"name": "outside", "type": "NodePort"}

# Fields to set in a copy of a valid resource, and words that the refusal must contain: where the error is, and what to
# do.
BAD = [
    ("an even number of replicas", {"spec.replicas": 2}, ["spec.replicas", "odd"]),
    ("a Raft group that waits for slaves", {"spec.replication": "Sync"}, ["spec.replication", "mode MasterSlave"]),
    ("more replicas than nine", {"spec.replicas": 11}, ["spec.replicas", "less than or equal to 9"]),
    ("a volume that is too small", {"spec.storage.size": "500Mi"}, ["spec.storage.size", "at least 1Gi"]),
    ("a size that is none", {"spec.storage.size": "much"}, ["spec.storage.size", "quantity"]),
    ("no size at all", {"spec.storage": {}}, ["spec.storage.size", "Required"]),
    ("a name that begins with a digit", {"metadata.name": "1st"}, ["begin with a letter"]),
    ("a name that is too long", {"metadata.name": "o" * 31}, ["metadata.name", "30 characters"]),
    ("a group name in upper case", {"spec.groups": [{"name": "BrokerA"}]}, ["spec.groups[0].name", "lower case"]),
    ("a group twice", {"spec.groups": [{"name": "broker-a"}, {"name": "broker-a"}]}, ["spec.groups[1]", "Duplicate"]),
    ("a key that the operator sets", {"spec.config": {"listenPort": "1"}}, ["spec.config", "listenPort", "operator sets it"]),
    ("a value with a line break", {"spec.config": {"deleteWhen": "04\nx=1"}}, ["spec.config", "line break"]),
    (
        "an election timeout near the heartbeat",
        {"spec.raft": {"heartbeatMs": 100, "electionTimeoutMinMs": 200, "electionTimeoutMaxMs": 400}},
        ["spec.raft", "three times"],
    ),
    (
        "election timeouts that are equal",
        {"spec.raft": {"heartbeatMs": 50, "electionTimeoutMinMs": 300, "electionTimeoutMaxMs": 300}},
        ["spec.raft", "electionTimeoutMaxMs"],
    ),
    ("a bucket without its scheme", {"spec.backup.url": "https://s3.example/b"}, ["spec.backup.url", "s3://BUCKET"]),
    ("a secret in a URL", {"spec.backup.url": "s3://b?aws_secret_access_key=x"}, ["spec.backup.url", "credentialsSecretName"]),
    ("a password in a URL", {"spec.restoreFrom.url": "s3://me:x@b"}, ["spec.restoreFrom.url", "credentialsSecretName"]),
    ("an import from a bucket", {"spec.restoreFrom": {"import": True, "url": "s3://b"}}, ["no other field"]),
    ("two name servers in one", {"spec.existingNameServers.addresses": ["a:1;b:1"]}, ["existingNameServers.addresses"]),
    ("a restore from nowhere", {"spec.restoreFrom": {}}, ["spec.restoreFrom", "needs a url"]),
    ("a time that is none", {"spec.restoreFrom": {"url": "s3://b", "time": "noon"}}, ["spec.restoreFrom.time", "date-time"]),
    (
        "two moments to restore",
        {"spec.restoreFrom": {"url": "s3://b", "time": "2026-01-31T12:00:00Z", "backupName": "b"}},
        ["spec.restoreFrom", "both time and backupName"],
    ),
    (
        "a second URL of the archive",
        {"spec.backup.url": "s3://b", "spec.config.archiveUrl": "s3://c"},
        ["spec.config", "what backup decides"],
    ),
    ("a client that nobody is", {"spec.networkPolicy": {"clients": [{}]}}, ["spec.networkPolicy.clients[0]"]),
    (
        "no patience with what is lost",
        {"spec.replaceLostAfterMinutes": 0},
        ["spec.replaceLostAfterMinutes", "greater than or equal to 1"],
    ),
    (
        "a listener named as another Service",
        {"spec.listeners": [{**LISTENER, "name": "leader"}]},
        ["listeners[0].name", "names of Services"],
    ),
    ("a listener at a port that is taken", {"spec.listeners": [{**LISTENER, "port": 10911}]}, ["listeners[0].port", "10911"]),
    (
        "two listeners at one port",
        {"spec.listeners": [LISTENER, {**LISTENER, "name": "partner"}]},
        ["spec.listeners", "a port of its own"],
    ),
    (
        "two listeners at neighbouring ports",
        {"spec.listeners": [LISTENER, {**LISTENER, "name": "partner", "port": 10922}]},
        ["spec.listeners", "the one below it"],
    ),
    (
        "a host with a port",
        {"spec.listeners": [{**LISTENER, "host": "mq.example:10921"}]},
        ["listeners[0].host", "without a port"],
    ),
    (
        "ranges of clients for ports of nodes",
        {"spec.listeners": [{**LISTENER, "loadBalancerSourceRanges": ["192.0.2.0/24"]}]},
        ["spec.listeners", "type LoadBalancer"],
    ),
    (
        "one name for the load balancers of two groups",
        {"spec.listeners": [{**LISTENER, "type": "LoadBalancer", "host": "mq.example"}]},
        ["spec.listeners", "must contain {group}"],
    ),
    (
        "a label of the operator",
        {"spec.podTemplate": {"metadata": {"labels": {"raftmq.io/cluster": "x"}}}},
        ["spec.podTemplate", "belong to the operator"],
    ),
]

# Invalid changes of existing resources.
BAD_CHANGES = [
    ("a group that is gone", {"spec.groups": [{"name": "broker-a"}]}, ["spec.groups", "cannot be removed"]),
    ("a claim label of the operator", {"spec.storage.labels": {"raftmq.io/group": "b"}}, ["belong to the operator"]),
    ("another mode", {"spec.mode": "MasterSlave"}, ["spec.mode", "cannot be changed"]),
]

GOOD_CHANGES = [
    ("other replicas", {"spec.replicas": 5}),
    ("a smaller volume", {"spec.storage.size": "5Gi"}),
    ("another storage class", {"spec.storage.storageClassName": "other"}),
    ("a larger volume", {"spec.storage.size": "20Gi"}),
    ("a group that is drained", {"spec.groups": [{"name": "broker-a"}, {"name": "broker-b", "drain": True}]}),
    ("clients by label", {"spec.networkPolicy": {"clients": [{"podSelector": {"matchLabels": {"team": "shop"}}}]}}),
    ("a listener", {"spec.listeners": [LISTENER]}),
    (
        "a load balancer for each group",
        {"spec.listeners": [{**LISTENER, "type": "LoadBalancer", "host": "{group}.mq.example"}]},
    ),
    ("an address of IPv6", {"spec.listeners": [{**LISTENER, "host": "2001:db8::7"}]}),
]

GOOD_TOPIC = {
    "apiVersion": "raftmq.io/v1alpha1",
    "kind": "RaftTopic",
    "metadata": {"name": "good", "namespace": NAMESPACE},
    "spec": {"clusterRef": {"name": "orders"}},
}

BAD_TOPICS = [
    ("a topic without a cluster", {"spec": {}}, ["spec.clusterRef", "Required"]),
    ("a resource whose name no topic may have", {"metadata.name": "a.b"}, ["metadata.name", "set spec.topicName"]),
    ("a topic name with a space", {"spec.topicName": "a b"}, ["spec.topicName", "letters, digits"]),
    ("one number of queues alone", {"spec.readQueueNums": 4}, ["readQueueNums and writeQueueNums together"]),
    ("queues that nobody reads", {"spec.readQueueNums": 4, "spec.writeQueueNums": 8}, ["never consumed"]),
    ("too many queues", {"spec.readQueueNums": 20000, "spec.writeQueueNums": 8}, ["spec.readQueueNums", "16384"]),
    ("a permission that is none", {"spec.perm": 1}, ["spec.perm", "6 (read and write)"]),
    ("an attribute that is none", {"spec.attributes": {"colour": "red"}}, ["spec.attributes", "cleanup.policy"]),
    ("a type that is none", {"spec.attributes": {"message.type": "RED"}}, ["spec.attributes", "FIFO"]),
]

BAD_TOPIC_CHANGES = [
    ("another topic name", {"spec.topicName": "other"}, ["spec.topicName", "cannot be changed"]),
    ("another cluster", {"spec.clusterRef.name": "other"}, ["spec.clusterRef.name", "cannot be changed"]),
]

GOOD_TOPIC_CHANGES = [
    ("the same topic name, in words", {"spec.topicName": "good"}),
    ("queues", {"spec.readQueueNums": 4, "spec.writeQueueNums": 4}),
]

GOOD_GROUP = {**GOOD_TOPIC, "kind": "RaftGroup"}


def lane(base="billing", **mark):
    return {"spec.lane": {"base": base, "mark": {"property": "env", "value": "gray", **mark}}}


BAD_GROUPS = [
    ("a group name that is too long", {"spec.groupName": "g" * 121}, ["spec.groupName", "120"]),
    ("fewer retries than none", {"spec.retryMaxTimes": -1}, ["spec.retryMaxTimes", "greater than or equal to 0"]),
    ("a retry policy without pauses", {"spec.groupRetryPolicy": {}}, ["spec.groupRetryPolicy", "one of"]),
    ("a lane without a mark", {"spec.lane": {"base": "billing"}}, ["spec.lane.mark", "Required"]),
    ("a lane of itself", lane("good"), ["spec.lane.base", "another group"]),
    ("a base with a dot", lane("a.b"), ["spec.lane.base", "letters"]),
    ("a property with a colon", lane(property="a:b"), ["spec.lane.mark.property", "':'"]),
    ("a mark with a space", lane(value="a b"), ["spec.lane.mark.value", "spaces"]),
    ("a lane in order", lane() | {"spec.consumeMessageOrderly": True}, ["spec.lane", "no order"]),
]

GOOD_USER = {**GOOD_TOPIC, "kind": "RaftUser"}


def may(**permission):
    """Returns the change that gives a user one permission."""
    return {"spec.permissions": [{"actions": ["Pub"], **permission}]}


BAD_USERS = [
    ("the brokers' own user", {"spec.username": "raftmq-inner"}, ["choose another name"]),
    ("a user name with a colon", {"spec.username": "a:b"}, ["spec.username"]),
    ("a permission for nothing", may(), ["needs topics, groups or cluster"]),
    ("a star in the middle", may(topics=["a*b"]), ["spec.permissions[0].topics[0]"]),
    ("an action that is none", may(topics=["t"], actions=["Write"]), ["actions[0]", "Pub"]),
    ("sends to a group", may(groups=["g"]), ["Pub applies only to topics"]),
    ("a source that is none", may(topics=["t"], sourceIps=["10.*"]), ["sourceIps", "10.0.0.0/8"]),
    ("limits for a super user", {**may(topics=["t"]), "spec.super": True}, ["may do everything"]),
]

BAD_USER_CHANGES = [
    (f"another {field}", {f"spec.{field}": "other"}, [field, "cannot be changed"])
    for field in ("username", "secretName")
]

GOOD_USER_CHANGES = [("prefixes and ranges", may(topics=["*", "a*"], sourceIps=["10.0.0.0/8", "::1"]))]

GOOD_BACKUP = {**GOOD, "kind": "RaftBackup", "spec": {"clusterRef": {"name": "good"}, "schedule": "@daily"}}

BAD_BACKUPS = [
    ("a name without room for a time", {"metadata.name": "b" * 101}, ["metadata.name", "100 characters"]),
    ("a backup that expires before it is made", {"spec.keepHours": -1}, ["spec.keepHours", "greater than or equal to 0"]),
]


def run(checks):
    client = mq.api.Api()
    operators.define()
    mq.delete_namespace(client, NAMESPACE)
    mq.make_namespace(client, NAMESPACE)
    judge_kind(checks, client, "raftclusters", GOOD, (BAD, BAD_CHANGES, GOOD_CHANGES))
    judge_kind(checks, client, "rafttopics", GOOD_TOPIC, (BAD_TOPICS, BAD_TOPIC_CHANGES, GOOD_TOPIC_CHANGES))
    judge_kind(checks, client, "raftgroups", GOOD_GROUP, (BAD_GROUPS, [], [("a lane", lane(value="v1:灰"))]))
    judge_kind(checks, client, "raftusers", GOOD_USER, (BAD_USERS, BAD_USER_CHANGES, GOOD_USER_CHANGES))
    judge_kind(checks, client, "raftbackups", GOOD_BACKUP, (BAD_BACKUPS, [], []))
    mq.delete_namespace(client, NAMESPACE)


def judge_kind(checks, client, plural, good, cases):
    """Tests invalid resources, invalid changes and valid changes of one kind."""
    path = f"{mq.RESOURCES}/{NAMESPACE}/{plural}"
    problem = refusal(client, "POST", path, good)
    checks.check(problem is None, f"the resource that is changed below is good itself: {plural}", problem)
    bad, bad_changes, good_changes = cases
    for name, changes, words in bad:
        judge(checks, name, refusal(client, "POST", path, changed(good, changes)), words)
    client.call("POST", path, good)
    for name, changes, words in bad_changes:
        judge(checks, name, refusal_of_change(client, f"{path}/good", changes), words)
    for name, changes in good_changes:
        problem = refusal_of_change(client, f"{path}/good", changes)
        checks.check(problem is None, f"taken: {name}", problem)


def changed(good, changes):
    """Returns a copy of a resource with some fields set; the keys are paths of fields."""
    body = copy.deepcopy(good)
    for path, value in changes.items():
        *above, last = path.split(".")
        place = body
        for part in above:
            place = place.setdefault(part, {})
        place[last] = value
    return body


def refusal(client, method, path, body):
    """Returns the API server's objection to a request, or None if it accepts it."""
    try:
        client.call(method, f"{path}?dryRun=All", body)
        return None
    except mq.api.ApiError as error:
        return str(error)


def refusal_of_change(client, path, changes):
    """Does the same for a change. It is retried on version conflicts, because operators on a node write the status
    meanwhile."""
    while True:
        problem = refusal(client, "PUT", path, changed(client.get(path), changes))
        if problem is None or "the object has been modified" not in problem:
            return problem


def judge(checks, name, problem, words):
    """Checks that a request was refused with these words."""
    missing = [word for word in words if problem is None or word.lower() not in problem.lower()]
    if problem is not None:
        print(f"{name}: {problem}")
    checks.check(not missing, f"refused with a clear message: {name}", f"the answer {problem!r} lacks {missing}")


if __name__ == "__main__":
    e2e.main(run)
