"""Addresses that move, as on Kubernetes: peers that DNS has wrong, and a leader behind `leaderServiceAddress`."""

import contextlib
import json
import os
import select
import signal

import pytest

import cluster as e2e
import configured
import remoting

pytestmark = pytest.mark.e2e

TIMEOUT = 60
# Too long for DNS, so no server is asked.
ABSENT = "pod" * 22
JAVA_4_8 = {"language": "JAVA", "version": 373}
JAVA_5 = {"language": "JAVA", "version": 475}
GO = {"language": "GO", "version": 317}
# How the port of a leader begins whom the name server's broker misses.
DOUBTED = ":" + "0" * 9


class Pods(configured.Brokers):
    """Brokers that know each other as localhost, but listen at 127.0.0.2."""

    def __init__(self, folder):
        super().__init__(folder, {})
        self.hosts = self.folder / "hosts"
        service, balancer, *outside = configured.free_ports(5)
        self.leader_ports = {"inside": service, "outside": balancer}
        for node, port in zip(self.all_nodes.values(), outside, strict=True):
            node["raftAddress"] = node["raftAddress"].replace("127.0.0.1", "localhost")
            (node["leaderPort"],) = configured.free_ports(1)
            node.update(inside=f"127.0.0.1:{node['nameServerPort']}", outside=f"127.0.0.1:{port}")
        self.settings = {
            "raftBindAddress": "127.0.0.2",
            "leaderServiceAddress": f"127.0.0.1:{service}",
            "namesrvAddr": ";".join([*(node["inside"] for node in self.all_nodes.values()), f"{ABSENT}:9876"]),
        }

    def launch(self, _name):
        return {"env": {**os.environ, "RAFTMQ_HOSTS_FILE": str(self.hosts)}}

    def properties(self, name):
        own, port = self.all_nodes[name]["outside"], self.all_nodes[name]["leaderPort"]
        listener = f"outside:{remoting.split(own)[1]}={own},127.0.0.1:{self.leader_ports['outside']}"
        return f"{super().properties(name)}externalListeners={listener}\nleaderPort={port}\n"


@pytest.fixture(scope="module")
def group():
    """A group that forms only once its running brokers get a hosts file."""
    with e2e.temporary_folder() as folder:
        pods = Pods(folder)
        try:
            for name in pods.all_nodes:
                pods.restart(name)
            e2e.await_that("the brokers to run", TIMEOUT, lambda: all(map(pods.status, pods.all_nodes)))
            assert not pods.leader()
            pods.hosts.write_text("127.0.0.2 localhost\n")
            pods.await_ready()
            yield pods
        finally:
            pods.stop()


def leader_in_route(connection, client):
    # Every broker has a topic with the name of its cluster.
    connection.write(remoting.GET_ROUTE, {"topic": "E2eCluster", "acceptStandardJsonOnly": "true"}, **client)
    _, body = connection.answer()
    return json.loads(body)["brokerDatas"][0]["brokerAddrs"].get("0") if body else None


def await_leader_address(name_server, client, other_than=None):
    def found():
        with remoting.Connection(name_server, TIMEOUT) as connection:
            address = leader_in_route(connection, client)
        return address != other_than and address

    return e2e.await_that("a route with a new leader", TIMEOUT, found)


def test_a_name_server_that_does_not_exist_is_no_reason_to_warn(group):
    log = group.log_of("n1")
    e2e.await_that("the other registrations", TIMEOUT, lambda: log.read_text().count("registered name_server") >= 3)
    assert [line for line in log.read_text().splitlines() if "WARN" in line and ABSENT in line] == []


@pytest.mark.parametrize("side", ["inside", "outside"])
def test_only_old_clients_lose_their_name_server_connection_after_a_refresh(group, side):
    address = group.all_nodes["n1"][side]
    await_leader_address(address, JAVA_5)
    with remoting.Connection(address, TIMEOUT) as new, remoting.Connection(address, TIMEOUT) as old:
        leader_in_route(new, JAVA_5)
        leader_in_route(old, JAVA_4_8)
        assert old.socket.recv(1) == b""
        assert leader_in_route(new, JAVA_5) == f"127.0.0.1:{group.leader_ports[side]}"


def test_the_same_address_looks_new_to_old_clients_after_the_leader_goes_silent(group):
    cases = [(side, client) for side in group.leader_ports for client in (JAVA_4_8, GO)]
    before = [await_leader_address(group.all_nodes["n1"][side], client) for side, client in cases]
    leader = group.await_leader()
    survivor = next(node for name, node in group.all_nodes.items() if name != leader)
    group.processes[leader].send_signal(signal.SIGSTOP)
    try:
        group.await_leader(besides=[leader])
        for (side, client), old in zip(cases, before, strict=True):
            new = await_leader_address(survivor[side], client, other_than=old)
            assert remoting.split(new) == remoting.split(old) == ("127.0.0.1", group.leader_ports[side])
    finally:
        group.processes[leader].send_signal(signal.SIGCONT)


def test_a_leader_without_a_quorum_sends_its_clients_away(group):
    leader = group.await_leader()
    others = [process for name, process in group.processes.items() if name != leader]
    with remoting.Connection(f"127.0.0.1:{group.all_nodes[leader]['leaderPort']}", TIMEOUT) as client:
        # A port serves a client from its first request on.
        leader_in_route(client, JAVA_4_8)
        try:
            for process in others:
                process.send_signal(signal.SIGSTOP)
            assert client.socket.recv(1) == b""
        finally:
            for process in others:
                process.send_signal(signal.SIGCONT)


def test_a_leader_without_a_quorum_sends_away_an_old_client_that_keeps_sending(group):
    def creates_topic():
        """A leader whose followers were paused keeps its role for a moment, without a quorum."""
        leader = group.await_leader()
        with contextlib.suppress(remoting.Failed):
            remoting.create_topic(group.all_nodes[leader]["address"], "Orders", 1)
            return group.leader() == leader and leader

    leader = e2e.await_that("a leader with a quorum", TIMEOUT, creates_topic)
    others = [process for name, process in group.processes.items() if name != leader]
    with remoting.Connection(f"127.0.0.1:{group.all_nodes[leader]['leaderPort']}", TIMEOUT) as client:

        def is_closed():
            client.write(remoting.SEND_MESSAGE, remoting.send_fields("Orders", ""), b"paid")
            return bool(select.select([client.socket], [], [], 0.2)[0]) and client.socket.recv(1 << 16) == b""

        assert not is_closed()
        try:
            for process in others:
                process.send_signal(signal.SIGSTOP)
            e2e.await_that("the end of the connection", TIMEOUT, is_closed)
        finally:
            for process in others:
                process.send_signal(signal.SIGCONT)


def test_the_address_looks_new_before_another_leader_is_elected(group):
    def trusted():
        leader = group.await_leader()
        follower = next(name for name in group.all_nodes if name != leader)
        address = await_leader_address(group.all_nodes[follower]["inside"], GO)
        return DOUBTED not in address and group.leader() == leader and (follower, address)

    survivor, old = e2e.await_that("a follower that hears its leader", TIMEOUT, trusted)
    others = [process for name, process in group.processes.items() if name != survivor]
    try:
        for process in others:
            process.send_signal(signal.SIGSTOP)
        new = await_leader_address(group.all_nodes[survivor]["inside"], GO, other_than=old)
        assert remoting.split(new) == remoting.split(old)
    finally:
        for process in others:
            process.send_signal(signal.SIGCONT)
