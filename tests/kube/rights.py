"""The rights of the operator: the bed grants those of the chart, and a request beyond them fails the test."""

import collections
import contextlib
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

import api
import control_plane
import mq
from addresses import host
from mq import e2e

CHART = e2e.REPOSITORY / "charts/raftmq-operator"
RELEASE = "raftmq-operator"
NAMESPACE = control_plane.OPERATOR_NAMESPACE

OF_RIGHTS = re.compile(r"^kind: (ServiceAccount|(Cluster)?Role(Binding)?)$", re.MULTILINE)

# How OwnerReferencesPermissionEnforcement refuses a write that the authorizer has let pass.
OF_OWNERS = re.compile("cannot set (an ownerRef|blockOwnerDeletion)")

# Timeout for the authorizer to learn of a role. Unit: seconds.
GRANTED = 30


def grant(client: api.Api, release: str, *options: str) -> tuple[str, pathlib.Path]:
    """Creates the account and the roles of a release, with these options of Helm. Returns the name of its Lease, and
    a kubeconfig of the account."""
    version = f"--kube-version={client.get('/version')['gitVersion']}"
    manifest = mq.helm("template", release, CHART, f"--namespace={NAMESPACE}", "--no-hooks", version, *options)
    documents = "\n---\n".join(filter(OF_RIGHTS.search, manifest.split("\n---\n")))
    made = json.loads(mq.kubectl("apply", "--server-side", "--filename=-", "--output=json", text=documents))["items"]
    (account,) = re.findall(r"serviceAccountName: (\S+)", manifest)
    (lease,) = re.findall(r"--lease-name=(\S+)", manifest)
    bound = {(one["roleRef"]["kind"], one["roleRef"]["name"]) for one in made if "roleRef" in one}
    for role in made:
        if (role["kind"], role["metadata"]["name"]) in bound:
            await_in_force(client, account, role)
    token = mq.kubectl("create", "token", account, f"--namespace={NAMESPACE}", "--duration=24h").strip()
    path = kubeconfig(release)
    path.write_text(control_plane.KUBECONFIG_TEXT % (host(control_plane.NODE_IP), control_plane.CERTIFICATES, token))
    return lease, path


def kubeconfig(release: str = RELEASE) -> pathlib.Path:
    return control_plane.KUBECONFIG.with_suffix(f".account.{release}")


def await_in_force(client: api.Api, account: str, role: dict[str, Any]) -> None:
    """The authorizer reads roles from a cache, and a process starts faster than a pod."""
    rule = role["rules"][0]
    request = {"group": rule["apiGroups"][0], "resource": rule["resources"][0], "verb": rule["verbs"][0]}
    request["namespace"] = role["metadata"].get("namespace", "")
    user = f"system:serviceaccount:{NAMESPACE}:{account}"
    e2e.await_that(role["metadata"]["name"], GRANTED, lambda: is_allowed(client, user, request))


def is_allowed(client: api.Api, user: str, request: dict[str, str]) -> bool:
    review = {"spec": {"user": user, "resourceAttributes": request}}
    return client.call("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)["status"]["allowed"]


@contextlib.contextmanager
def enforced() -> Iterator[None]:
    """Fails if an operator lacked a right during the context, even if it coped. An existing cluster does not tell."""
    if not mq.IS_OURS:
        yield
        return
    offset = control_plane.AUDIT_LOG.stat().st_size
    try:
        yield
    except Exception as error:
        # A missing right is the likely cause of a timeout.
        if lacking := forbidden(offset):
            raise e2e.Broken(f"{lacking}; then {type(error).__name__}: {error}") from error
        raise
    if lacking := forbidden(offset):
        raise e2e.Broken(lacking)


def forbidden(offset: int) -> str:
    """Describes the forbidden requests of operators in the audit log from an offset on; empty if there is none."""
    with open(control_plane.AUDIT_LOG, "rb") as log:
        log.seek(max(offset - 1, 0))
        if offset:
            log.readline()
        refused = [json.loads(line) for line in log if b'"code":403' in line and line.endswith(b"\n")]
    client = api.Api()
    counts = collections.Counter(describe(event) for event in refused if lacks_right(client, event))
    listed = ", ".join(f"{request} ({count} times)" for request, count in counts.items())
    return listed and f"the chart does not let the operator {listed}"


def lacks_right(client: api.Api, event: dict[str, Any]) -> bool:
    """Quotas, policies and namespaces that are being deleted answer with 403 too, whatever the rights."""
    if control_plane.OPERATOR_GROUP not in event["user"].get("groups", []):
        return False
    is_denied = event.get("annotations", {}).get("authorization.k8s.io/decision") == "forbid"
    if not is_denied:
        return bool(OF_OWNERS.search(event["responseStatus"].get("message", "")))
    # An API server that has just restarted denies everything until it has read the roles, so it is asked again.
    target = event.get("objectRef")
    if target is None:
        return True
    request = {key: target.get(key, "") for key in ("namespace", "resource", "subresource", "name")}
    request.update(group=target.get("apiGroup", ""), verb=event["verb"])
    return not is_allowed(client, event["user"]["username"], request)


def describe(event: dict[str, Any]) -> str:
    target = event.get("objectRef", {"resource": event["requestURI"]})
    resource = "/".join(filter(None, [target["resource"], target.get("subresource")]))
    owner = " with that owner" if OF_OWNERS.search(event["responseStatus"].get("message", "")) else ""
    return f"{event['verb']} {resource}{owner}"
