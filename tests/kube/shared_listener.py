"""The life of a shared listener in front of two groups. test_shared_listener.py runs this in the bed."""

import subprocess

import pytest

import mq
import operators
from listeners import starts
from mq import e2e

# isort: split
import grpc

import names
import remoting
from networks.access import await_route, route
from networks.clients import round_trips

NAMESPACE = "shared"
GROUPS = ("broker-a", "broker-b")
SERVICE = f"/api/v1/namespaces/{NAMESPACE}/services/orders-shared"
SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"

# Longer than a drain. Unit: seconds.
TIMEOUT = 180


def change(cluster, **spec):
    cluster.client.patch(cluster.path, {"spec": spec})


def targets(cluster):
    """Returns the pod that each port of the Service leads to."""
    slices = cluster.client.get(f"{SLICES}?labelSelector=kubernetes.io/service-name=orders-shared")["items"]
    return {one["ports"][0]["name"]: one["endpoints"][0]["targetRef"]["name"] for one in slices}


def await_leaders(cluster):
    def leads_there():
        return targets(cluster) == {f"leader-{name}": group.leader() for name, group in cluster.groups().items()}

    e2e.await_that("a slice for each leader, and no other", TIMEOUT, leads_there)


def check_default_port(cluster):
    for group in cluster.groups().values():
        for pod in group.pods().values():
            address = f"{pod['status']['podIP']}:10980"
            e2e.await_that(address, TIMEOUT, lambda at=address: names.is_listening(at))
            e2e.await_that("both groups", TIMEOUT, lambda at=address: set(route(at, "orders")) == set(GROUPS))


def check_refusals(cluster):
    for spec, words in [
        ({"sharedListener": {"type": "NodePort"}}, "needs the host"),
        ({"sharedListener": {"host": "mq.example:8080"}}, "without a port"),
        ({"sharedListener": {}, "config": {"remotingAccessAddr": "mq.example"}}, "what sharedListener decides"),
    ]:
        with pytest.raises(mq.api.ApiError, match=words):
            change(cluster, **spec)


def open_listener(cluster):
    """Returns its host. The bed has no load balancers, so the cluster IP stands in for the address of one."""
    change(cluster, sharedListener={})
    host = e2e.await_that("the Service", TIMEOUT, lambda: cluster.client.get(SERVICE))["spec"]["clusterIP"]
    # The operator writes the status after the Service.
    e2e.await_that("ListenerPending", TIMEOUT, lambda: cluster.condition("Progressing")["reason"] == "ListenerPending")
    balancer = {"ingress": [{"ip": host, "ipMode": "Proxy"}]}
    cluster.client.patch(f"{SERVICE}/status", {"status": {"loadBalancer": balancer}})
    return host


def await_served(cluster, host, first_port, topic):
    """Creates the topic through the port of each group, and returns the address for clients."""
    cluster.await_ready()
    await_leaders(cluster)
    address, ports = f"{host}:{first_port}", {name: port for port, name in enumerate(GROUPS, first_port)}
    assert cluster.status()["sharedListener"] == {"address": address, "ports": ports}
    for port in ports.values():
        e2e.await_that("the rules of kube-proxy", TIMEOUT, lambda at=f"{host}:{port}": remoting.master(at, "orders"))
        remoting.create_topic(f"{host}:{port}", topic, 2)
    await_route(address, topic, {name: {f"{host}:{port}"} for name, port in ports.items()})
    return address


def change_leaders(cluster):
    for group in cluster.groups().values():
        former = group.await_leader()
        grpc.transfer_leader(f"{group.pods()[former]['status']['podIP']}:{mq.PORT_HTTP}")
        assert group.await_leader() != former


def remove_second_group(cluster):
    before = cluster.status()["sharedListener"]
    change(cluster, groups=[{"name": GROUPS[0]}, {"name": GROUPS[1], "drain": True}])
    e2e.await_that("the drain", TIMEOUT, lambda: cluster.status()["groups"][1].get("drain") == "Drained")
    assert cluster.status()["sharedListener"] == before
    change(cluster, groups=[{"name": GROUPS[0]}])
    e2e.await_that("its port to be free", TIMEOUT, lambda: GROUPS[1] not in cluster.status()["sharedListener"]["ports"])
    await_leaders(cluster)


def run(cluster):
    before = starts(cluster.group())
    check_default_port(cluster)
    check_refusals(cluster)
    host = open_listener(cluster)
    round_trips(await_served(cluster, host, 8080, "before"), "before")
    change_leaders(cluster)
    round_trips(await_served(cluster, host, 8080, "after"), "after")
    # Messages that the clients have left would keep the group from being drained.
    for topic in ("before", "after"):
        subprocess.run([e2e.binary(), "topic", "delete", topic, "--yes", "-n", cluster.name_server()], check=True)

    node = cluster.group().pods()["orders-broker-a-0"]["status"]["hostIP"]
    change(cluster, sharedListener={"type": "NodePort", "host": node, "port": 30040})
    await_served(cluster, node, 30040, "nodes")
    remove_second_group(cluster)
    change(cluster, sharedListener=None)
    e2e.await_that("the Service to be gone", TIMEOUT, lambda: not cluster.client.get(SERVICE) and not targets(cluster))
    assert "sharedListener" not in cluster.await_ready().status()
    assert starts(cluster.group()) == before


if __name__ == "__main__":
    with operators.running():
        mq.delete_namespace(mq.api.Api(), NAMESPACE)
        run(mq.RaftCluster(NAMESPACE, "orders").make(GROUPS, spec={"balanceLeaders": False}).await_ready())
        mq.delete_namespace(mq.api.Api(), NAMESPACE)
