#!/usr/bin/env python3
"""services.py: where the Services of a cluster with two groups lead.

One gRPC endpoint, inside or outside, reaches both groups. A former leader stays in its slices as terminating for a
while, and Endpoints follow the leader. A silent pod leaves the Services that select ready pods, and comes back.
"""

import signal

import mq
import operators
import timeline
from mq import e2e

# isort: split
import grpc

import remoting

NAMESPACE = "services"
TOPIC = "routed"
GROUPS = ("broker-a", "broker-b")
LISTENERS = [{"name": "outside", "type": "NodePort"}]

# Longer than the minute for which a former leader stays. Unit: seconds.
TIMEOUT = 120


def run(checks):
    client = mq.api.Api()
    with operators.running():
        mq.delete_namespace(client, NAMESPACE)
        spec = {"listeners": LISTENERS, "grpcListeners": LISTENERS, "balanceLeaders": False}
        # Only the operator notices a frozen broker before this probe does.
        spec["podTemplate"] = {"spec": {"containers": [{"name": "broker", "readinessProbe": {"timeoutSeconds": 300}}]}}
        cluster = mq.RaftCluster(NAMESPACE, "orders").make(GROUPS, spec=spec).await_ready()
        group = cluster.groups()[GROUPS[0]]
        judge_silence(checks, group)
        judge_hand_over(checks, group)
        judge_grpc(checks, cluster, group)
        mq.delete_namespace(client, NAMESPACE)


def slices(group, service):
    """Returns the slices of a Service."""
    path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
    return group.client.get(f"{path}?labelSelector=kubernetes.io/service-name={service}")["items"]


def expect(checks, what, read, expected):
    """Checks that a value comes about."""
    try:
        timeline.wait_until(what, TIMEOUT, lambda: read() == expected)
    except TimeoutError:
        checks.check(False, what, (read(), expected))
    else:
        checks.check(True, what)


def judge_silence(checks, group):
    """Freezes a leader, and then a follower."""

    def ready(service):
        return {address for one in slices(group, service) for address in timeline.ready_addresses(one)}

    def counts():
        return [len(ready(service)) for service in ("orders-namesrv", "orders-grpc")]

    def only_followers_take_lookups():
        leader = group.await_leader()
        followers = {pod["status"]["podIP"] for name, pod in group.pods().items() if name != leader}
        return ready("orders-namesrv") == followers

    for role, left in (("leader", [2, 5]), ("follower", [1, 5])):
        expect(checks, "name servers are the followers of the first group", only_followers_take_lookups, True)
        leader = group.await_leader()
        pod = leader if role == "leader" else next(name for name in group.pods() if name != leader)
        group.signal(pod, signal.SIGSTOP)
        expect(checks, f"a silent {role} is in neither Service", counts, left)
        group.signal(pod, signal.SIGCONT)
        expect(checks, "and returns when it speaks again", counts, [2, 6])
    group.await_caught_up()


def judge_hand_over(checks, group):
    """Moves the leadership between two healthy brokers."""
    outside = f"{group.base}-outside"

    def terminating():
        found = (slices(group, name) for name in (group.leader_service, outside))
        endpoints = ([endpoint for one in service for endpoint in one["endpoints"]] for service in found)
        return [{one["targetRef"]["name"] for one in both if one["conditions"]["terminating"]} for both in endpoints]

    def in_endpoints():
        subsets = group.client.get(group.core("endpoints", outside))["subsets"]
        of_leader = [one for one in subsets if any(port["name"] == "leader" for port in one["ports"])]
        return [address["targetRef"]["name"] for one in of_leader for address in one["addresses"]]

    former = group.await_leader()
    grpc.transfer_leader(f"{group.pods()[former]['status']['podIP']}:{mq.PORT_HTTP}")
    expect(checks, "a former leader is terminating", lambda: [former in pods for pods in terminating()], [True, True])
    expect(checks, "Endpoints name only the new one", in_endpoints, [group.await_leader()])
    checks.check(len(slices(group, outside)) == 4, "and Kubernetes makes no slices of them")
    expect(checks, "the former leader is removed later", terminating, [set(), set()])


def routed_groups(endpoint):
    """Returns the groups in the gRPC route of the topic."""
    host, port = remoting.split(endpoint)
    address = grpc.bytes_field(2, grpc.bytes_field(1, host) + grpc.varint_field(2, port))
    request = grpc.bytes_field(1, grpc.bytes_field(2, TOPIC)) + grpc.bytes_field(2, grpc.varint_field(1, 1) + address)
    method = "/apache.rocketmq.v2.MessagingService/QueryRoute"
    route = next(grpc.call(endpoint, method, request, metadata=[("x-mq-client-id", "tester")]))
    return tuple(name for name in GROUPS if name.encode() in route)


def judge_grpc(checks, cluster, group):
    """Calls the endpoints of the status."""
    for one in cluster.groups().values():
        remoting.create_topic(f"{one.service_address()}:{mq.PORT_REMOTING}", TOPIC, 1)
    status = cluster.status()
    for endpoint in (status["grpcEndpoint"], status["grpcListeners"][0]["endpoint"]):
        expect(checks, f"{endpoint} serves both groups", lambda at=endpoint: routed_groups(at), GROUPS)
    cluster.client.patch(cluster.path, {"spec": {"grpcListeners": []}})
    service = group.core("services", "orders-grpc-outside")
    expect(checks, "a removed listener loses its Service", lambda: group.client.get(service), None)


if __name__ == "__main__":
    e2e.main(run)
