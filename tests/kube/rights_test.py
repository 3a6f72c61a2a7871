#!/usr/bin/env python3
"""rights_test.py: tests the bed itself: a request for which the operator's account has no right must fail a test."""

import contextlib

import api
import mq
import rights
from mq import e2e

CORE = f"/api/v1/namespaces/{rights.NAMESPACE}"


def verdict(client, *request):
    """Returns the error of a test in which the operator makes this request and ignores a refusal."""
    try:
        with rights.enforced(), contextlib.suppress(api.ApiError):
            client.call(*request)
    except e2e.Broken as error:
        return str(error)
    return ""


def run(checks):
    admin = api.Api()
    mq.make_namespace(admin, rights.NAMESPACE)
    operator = api.Api(rights.grant(admin, rights.RELEASE)[1])
    said = verdict(operator, "GET", f"{CORE}/pods")
    checks.check(not said, "a request within the chart's rights passes", said)
    said = verdict(operator, "GET", f"{CORE}/secrets")
    checks.check("list secrets" in said, "a forbidden read fails the test", said)
    owner = {"apiVersion": "v1", "kind": "Secret", "name": "owner", "uid": "1", "blockOwnerDeletion": True}
    owned = {"metadata": {"name": "owned", "ownerReferences": [owner]}}
    said = verdict(operator, "POST", f"{CORE}/configmaps?dryRun=All", owned)
    checks.check("create configmaps with that owner" in said, "a forbidden owner fails the test", said)


if __name__ == "__main__":
    e2e.main(run)
