#!/usr/bin/env python3
"""listeners.py: clients outside Kubernetes.

An external listener is added to a running cluster without restarting a broker: its Service must lead to the current
leader, and routes and message ids must name its address. A removed listener must leave nothing behind, and the address
of a load balancer must be waited for.
"""

import time

import mq
import operators
from mq import e2e

import remoting  # beside cluster.py of e2e

NAMESPACE = "listeners"
TOPIC = "outside"

# Timeout for operators, brokers and name servers to apply a change. Unit: seconds.
SOON = 60

# An address such as a load balancer provider would assign; it is not in use.
BALANCER = "192.0.2.7"


def run(checks):
    client = mq.api.Api()
    with operators.running():
        mq.delete_namespace(client, NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make().await_ready()
        group = cluster.group()
        remoting.create_topic(f"{group.service_address()}:{mq.PORT_REMOTING}", TOPIC, 4)
        before = starts(group)
        address = judge_node_port(checks, cluster, group)
        checks.check(starts(group) == before, "no broker restarts for a listener", (before, starts(group)))
        judge_failover(checks, group, address)
        judge_balancer(checks, cluster, group)
        mq.delete_namespace(client, NAMESPACE)


def starts(group):
    """Returns uid and number of broker restarts of each pod."""
    pods = group.pods().items()
    return {name: (pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for name, pod in pods}


def set_listeners(cluster, *listeners):
    """Replaces the listeners of the cluster."""
    cluster.client.patch(cluster.path, {"spec": {"listeners": list(listeners)}})


def bootstrap(cluster):
    """Returns the namesrvAddr for clients of the only listener, or None while it is unknown."""
    listeners = cluster.status().get("listeners", [])
    return listeners[0].get("bootstrap") if listeners else None


def judge_node_port(checks, cluster, group):
    """Checks that a client needs only one external address; returns that of the leader."""
    begin = time.monotonic()
    set_listeners(cluster, {"name": "outside", "type": "NodePort"})
    name_servers = e2e.await_that("an address outside", SOON, lambda: bootstrap(cluster))
    address = group.leader_outside()
    for one in name_servers.split(";"):
        e2e.await_that(f"a route to {address} at {one}", SOON, lambda one=one: remoting.master(one, TOPIC) == address)
    print(f"a route outside {time.monotonic() - begin:.1f} s after its listener was asked for")
    inside = remoting.master(cluster.name_server(), TOPIC)
    expected = f"{group.service_address()}:{mq.PORT_REMOTING}"
    checks.check(inside == expected, "clients inside are told what they were told before", (inside, expected))
    header = remoting.Client([address]).try_send(TOPIC, 0, f"{1:032X}")
    told, offset = remoting.read_id(header["extFields"]["msgId"])
    checks.check(told == address, "the id of a message names the address outside", (told, address))
    _, body = remoting.ask(told, remoting.VIEW_MESSAGE_BY_ID, {"offset": offset})
    checks.check(b"probe" in body, "and leads to the message")
    return address


def judge_failover(checks, group, address):
    """Checks that the external address leads to the new leader."""
    group.await_caught_up()
    former = group.leader()
    group.signal(former)
    begin = time.monotonic()
    e2e.await_that("another leader", e2e.LEADER_TIMEOUT, lambda: group.leader() not in (None, former))
    e2e.await_that("an acknowledgement outside", SOON, lambda: acknowledged(address))
    print(f"acknowledged outside {time.monotonic() - begin:.1f} s after the end of the leader")
    group.await_caught_up()

    def both():
        return leads_to(group, f"{group.leader_service}-ipv4"), leads_to(group, f"{group.base}-outside-ipv4-leader")

    e2e.await_that("both Services to lead to one pod", SOON, lambda: len(set(both())) == 1)
    checks.check(group.pod_at(both()[1]) == group.leader(), "the slice outside follows the leader's", both())


def acknowledged(address):
    """Sends a message to an address; returns its queue and offset, or None if it was refused."""
    try:
        return remoting.Client([address]).send(TOPIC, 0, f"{2:032X}")
    except (OSError, remoting.Failed, ValueError):
        return None


def leads_to(group, name):
    """Returns the address in a slice."""
    found = group.client.get(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices/{name}")
    return found["endpoints"][0]["addresses"][0]


def judge_balancer(checks, cluster, group):
    """Replaces the listener by one with a load balancer, whose address is assigned later."""
    set_listeners(cluster, {"name": "cloud", "type": "LoadBalancer"})
    former, service = (group.core("services", f"{group.base}-{name}") for name in ("outside", "cloud"))
    e2e.await_that("the former Service to be gone", SOON, lambda: group.client.get(former) is None)
    e2e.await_that("the wait to be said", SOON, lambda: cluster.condition("Ready").get("reason") == "ListenerPending")
    message = cluster.condition("Ready")["message"]
    checks.check(f"{group.base}-cloud" in message, "a load balancer without an address is named", message)
    checks.check(cluster.condition("Available")["status"] == "True", "and clients inside are served")
    status = {"loadBalancer": {"ingress": [{"ip": BALANCER}]}}
    group.client.patch(f"{service}/status", {"status": status})
    cluster.await_ready()
    checks.check(bootstrap(cluster) == f"{BALANCER}:10921", "its address is what clients set", bootstrap(cluster))
    set_listeners(cluster)
    e2e.await_that("its Service to be gone", SOON, lambda: group.client.get(service) is None)
    cluster.await_ready()
    checks.check("listeners" not in cluster.status(), "and nothing of it stays", cluster.status())


if __name__ == "__main__":
    e2e.main(run)
