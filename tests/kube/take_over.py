#!/usr/bin/env python3
"""take_over.py: a RaftCluster takes over a RocketMQ DLedger group. Runs only in the bed.

Stock clients use the group through RocketMQ's name server, and are not restarted. `raftmq import --from` feeds the
first pod with TLS and credentials, also while that pod is deleted. The cluster then registers with the old name server.
"""

import base64
import contextlib
import os
import time

import control_plane
import mq
import operators
from application import Resource, leader_address
from mq import e2e

# isort: split
import java
import java_import_live as live
import java_import_sites as sites
import remoting

NAMESPACE, NAME = "take-over", "orders"


def make(name_server):
    spec = {
        "groups": [{"name": "a", "brokerName": sites.BROKER_NAME}],
        "restoreFrom": {"import": True},
        "existingNameServers": {"addresses": [name_server], "clusterName": sites.CLUSTER, "listener": "outside"},
        "listeners": [{"name": "outside", "type": "NodePort"}],
        "tls": {"mode": "Permissive"},
        "auth": {"mode": "Audit"},
        "config": {key: str(value) for key, value in sites.TRANSACTIONS.items()},
    }
    return mq.RaftCluster(NAMESPACE, NAME).make(spec=spec)


def receiver(cluster, folder):
    """Waits until the first pod takes an import, and returns the options that reach it."""
    group, core = cluster.group(), f"/api/v1/namespaces/{NAMESPACE}"

    def waiting_address():
        address = group.pods().get(f"{group.base}-0", {}).get("status", {}).get("podIP")
        if not address:
            return None
        with contextlib.suppress(OSError), remoting.connect((address, mq.PORT_HTTP), 1) as connection:
            connection.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
            return b"raftmq import" in connection.makefile("rb").read() and address

    address = e2e.await_that("the pod to wait for an import", mq.READY_TIMEOUT, waiting_address)
    user, ca = folder / "credentials.json", folder / "ca.crt"
    user.write_bytes(base64.b64decode(cluster.client.get(f"{core}/secrets/{NAME}-inner-user")["data"][user.name]))
    ca.write_text(cluster.client.get(f"{core}/configmaps/{NAME}-ca")["data"][ca.name])
    tls = ["--tls-ca-file", ca, "--tls-server-name", f"{NAME}-namesrv.{NAMESPACE}.svc"]
    return ["--to", f"{address}:{mq.PORT_HTTP}", *tls, "--credentials-file", user]


def cut_over(checks, cluster, old, copy):
    """Returns when it began."""
    options = receiver(cluster, copy.folder)
    source = ["--from", old.name_server(), "--dir", copy.data, "--accept-loss"]
    done = copy.run_import("--follow", *options[:-2], *source)
    checks.check(done.returncode == 1 and "sign in" in done.stderr, "an import needs credentials", done.stderr)
    copy.follow(*options, *source).kill()
    told = cluster.condition("Ready")
    checks.check(told["reason"] == "AwaitingImport", "the cluster says what it waits for", told)
    mq.kubectl("delete", "pod", f"{cluster.group().base}-0", f"--namespace={NAMESPACE}")
    options = receiver(cluster, copy.folder)
    with contextlib.ExitStack() as stack:
        stack.callback(copy.follow(*options, *source).kill)
        begin = time.time()
        sites.must(*copy.import_command("--cut-over", "--stop", live.kill_command(old), *options, *source))
    return begin


def judge_routes(checks, cluster, name_server):
    def master():
        return (java.registered(name_server) or {}).get((sites.BROKER_NAME, 0))

    outside = cluster.group().leader_outside()
    checks.check(master() == outside, "the old name server has the address of the listener", (master(), outside))
    clusters = sites.ask_table(name_server, java.CLUSTER_INFO)["clusterAddrTable"]
    checks.check(clusters == {sites.CLUSTER: [sites.BROKER_NAME]}, "under the old names", clusters)
    inside = remoting.master(cluster.name_server(), live.ORDERED)
    checks.check(inside == leader_address(cluster.group()), "its own name servers work as before", inside)
    topic = Resource(cluster, "RaftTopic", "fresh", deletionPolicy="Delete").await_reason()
    sites.eventually("the route of a new topic", lambda: remoting.master(name_server, "fresh"))
    topic.delete()
    topic.await_gone()
    checks.check(not remoting.master(name_server, "fresh"), "the old name server learns and forgets topics")


def run(checks):
    if not mq.IS_BED:
        raise e2e.Broken("RocketMQ listens on the address of the bed")
    sites.short_lived_jvms("5.5")
    os.environ["COMPAT_BIND"] = "0.0.0.0"
    with e2e.temporary_folder() as folder, operators.running(), contextlib.ExitStack() as stack:
        old = stack.enter_context(sites.OldGroup(folder / "old", {}))
        old.start()
        live.prepare(old)
        cluster = make(f"{control_plane.NODE_IP}:{old.name_server_port}")
        traffic = live.Traffic(folder, old.name_server())
        stack.callback(traffic.program.kill)
        traffic.await_progress()
        begin = cut_over(checks, cluster, old, sites.NewGroup(folder / "copy", namesrvAddr=old.name_server()))
        traffic.await_progress()
        cluster.await_ready()
        judge_routes(checks, cluster, old.name_server())
        group = cluster.group()
        group.signal(group.await_leader())
        traffic.await_progress()
        live.judge(checks, traffic.finish(), begin, live.PAUSE_MAX + live.ROUTE_REFRESH)
        mq.delete_namespace(cluster.client, NAMESPACE)


if __name__ == "__main__":
    e2e.main(run)
