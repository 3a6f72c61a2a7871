"""Requests 3001-3010 for `tests/compat/test_security.py`, which sends them in this order to RocketMQ and to RaftMQ."""

from java_requests import Request

ANN, BOB, NOBODY = ({"username": f"diff_{name}"} for name in ("ann", "bob", "nobody"))
OF_ANN, OF_NOBODY = {"subject": "User:diff_ann"}, {"subject": "User:diff_nobody"}
SECRET = {"password": "first-secret"}


def acl(subject=OF_ANN, policy=None, **other):
    entry = {"resource": "Topic:orders", "actions": ["Pub"], "decision": "Allow", **other}
    return {**subject, "policies": [{"policyType": policy, "entries": [entry]}]}


def granting(**other):
    return Request(3006, OF_ANN, acl(**other))


STEPS = {
    "list no users": Request(3005, {"filter": "diff_"}),
    "create a user": Request(3001, ANN, SECRET),
    "get it": Request(3004, ANN),
    "create it again": Request(3001, ANN, SECRET),
    "create it with another password": Request(3001, ANN, {"password": "other-secret"}),
    "create without a name": Request(3001, {"username": ""}, SECRET),
    "create without a password": Request(3001, BOB, {}),
    "create with a blank password": Request(3001, BOB, {"password": " "}),
    "create with another name in the body": Request(3001, BOB, {**NOBODY, **SECRET, "userType": "SUPER"}),
    "list users": Request(3005, {"filter": "iff_"}),
    "disable": Request(3002, BOB, {"userStatus": "disable"}),
    "get the disabled user": Request(3004, BOB),
    "demote": Request(3002, BOB, {"userType": "normal"}),
    "update to an unknown status": Request(3002, BOB, {"userStatus": "disabled"}),
    "get the demoted user": Request(3004, BOB),
    "update nobody": Request(3002, NOBODY, SECRET),
    "update without a name": Request(3002, {"username": ""}, SECRET),
    "get nobody": Request(3004, NOBODY),
    "get without a name": Request(3004, {"username": ""}),
    "delete nobody": Request(3003, NOBODY),
    "get no ACL": Request(3009, OF_ANN),
    "list no ACLs": Request(3010, {"subjectFilter": "diff_"}),
    "delete no ACL": Request(3008, OF_ANN),
    "get the ACL of nobody": Request(3009, OF_NOBODY),
    "delete the ACL of nobody": Request(3008, OF_NOBODY),
    "grant to nobody": Request(3006, OF_NOBODY, acl(OF_NOBODY)),
    "grant": granting(),
    "get the ACL": Request(3009, OF_ANN),
    "grant a prefix": granting(resource="group:app*", actions=["SUB", "get"], sourceIps=["10.0.0.0/8", "10.1.2.3"]),
    "grant by default": granting(policy="Default", resource="Topic:*", actions=["All"], decision="deny"),
    "grant on everything": granting(resource="*", actions=["List"]),
    "replace an entry": Request(3007, OF_ANN, acl(actions=["Sub"], decision="Deny")),
    "grant no action": granting(actions=[]),
    "grant the action Any": granting(actions=["Any"]),
    "grant an unknown action": granting(actions=["Fly"]),
    "grant on an unknown resource": granting(resource="Queue:x"),
    "grant without a decision": granting(decision=None),
    "grant to a bad address": granting(sourceIps=["10.0.0.300"]),
    "grant no policy": Request(3006, OF_ANN, OF_ANN),
    "get all entries": Request(3009, OF_ANN),
    "list ACLs": Request(3010, {"subjectFilter": "diff_"}),
    "list ACLs by resource": Request(3010, {"subjectFilter": "diff_", "resourceFilter": "orders"}),
    "delete an entry": Request(3008, {**OF_ANN, "resource": "Topic:orders"}),
    "delete it again": Request(3008, {**OF_ANN, "resource": "Topic:orders"}),
    "delete a default entry": Request(3008, {**OF_ANN, "policyType": "Default", "resource": "Topic:*"}),
    "get the other entries": Request(3009, OF_ANN),
    "delete the ACL": Request(3008, OF_ANN),
    "get the deleted ACL": Request(3009, OF_ANN),
    "update an ACL that is missing": Request(3007, OF_ANN, acl()),
    "delete the user": Request(3003, ANN),
    "create its namesake": Request(3001, ANN, SECRET),
    "get the ACL of the namesake": Request(3009, OF_ANN),
}

# The steps whose response codes differ, as (RocketMQ, RaftMQ). `broker/docs/internals/compatibility.md` says why.
DIFFERENT = {
    "create it again": (16, 0),
    "delete no ACL": (16, 0),
    "update to an unknown status": (0, 16),
    "grant no policy": (1, 16),
}
