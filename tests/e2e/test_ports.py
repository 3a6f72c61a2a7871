"""Ports that outgoing connections have taken. They come from the ephemeral range, as do the usual Raft ports."""

import contextlib
import json
import os
import pathlib
import socket

import pytest

import archived
import bridge
import cluster as e2e
import configured
import faults
import java
import remoting

pytestmark = pytest.mark.e2e

HOST = "127.0.0.1"
# Where that range begins by default.
EPHEMERAL = 32768
SYSCTL = "net.ipv4.ip_local_reserved_ports"


@pytest.fixture
def own_network():
    """A network in which the usual ports are free, and no connection gets one by chance."""
    outside = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        faults.private_network()
        pathlib.Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("50000 60999")
        yield
    finally:
        assert bridge.LIBC.setns(outside, bridge.NEW_NETWORK) == 0
        os.close(outside)


@contextlib.contextmanager
def connection_from(port):
    """Afterwards the closed connection blocks the port for a minute."""
    with socket.create_server((HOST, 0)) as server, socket.socket() as client:
        client.bind((HOST, port))
        client.connect(server.getsockname())
        with server.accept()[0], client:
            yield


@contextlib.contextmanager
def local_cluster_of_one(has_low_ports):
    with e2e.temporary_folder() as folder:
        local = e2e.Cluster(folder)
        local.options, local.has_low_ports = ["--nodes", "1"], has_low_ports
        try:
            yield local
        finally:
            local.stop()


def add(local):
    archived.must("local", "add", "--data-dir", local.data)


def raft_ports(local):
    return [remoting.split(node["raftAddress"])[1] for node in local.nodes().values()]


@pytest.mark.usefixtures("own_network")
def test_a_new_local_node_takes_another_raft_port_and_keeps_it():
    with local_cluster_of_one(has_low_ports=False) as local:
        with connection_from(40911), connection_from(40913):
            local.start()
            add(local)
            add(local)
        assert local.name_server() == f"{HOST}:9876"
        assert raft_ports(local) == [30912, 40912, 30934]
        assert "n3 is a voter now" in archived.must("admin", "add", local.nodes()["n3"]["httpAddress"]).stdout
        archived.must("local", "remove", "n2", "--data-dir", local.data)
        local.stop()
        local.output.write_text("")
        local.options = []
        local.start()
        assert raft_ports(local) == [30912, 30934]


@pytest.mark.usefixtures("own_network")
def test_a_local_cluster_does_not_leave_a_port_that_a_connection_has():
    with local_cluster_of_one(has_low_ports=False) as local:
        local.start()
        local.stop()
        with connection_from(40911):
            refused = archived.run("local", "--data-dir", local.data)
        assert refused.returncode == 1
        assert f"listen on {HOST}:40911" in refused.stderr and SYSCTL in refused.stderr
        assert raft_ports(local) == [40911]


@pytest.mark.usefixtures("own_network")
def test_a_local_node_is_not_reported_as_started_while_a_connection_has_its_port():
    with local_cluster_of_one(has_low_ports=False) as local:
        local.start()
        local.kill("n1")
        e2e.await_that("its end to be noticed", e2e.START_TIMEOUT, lambda: not local.nodes()["n1"].get("pid"))
        with connection_from(40911):
            refused = archived.run("local", "restart", "n1", "--data-dir", local.data)
        assert refused.returncode == 1
        assert f"listen on {HOST}:40911" in refused.stderr and SYSCTL in refused.stderr


@pytest.mark.usefixtures("own_network")
def test_a_broker_and_the_doctor_name_the_connection_that_has_a_port(tmp_path):
    file = tmp_path / "broker.conf"
    file.write_text(f"brokerIP1={HOST}\nraftPort=40911\nstorePathRootDir={tmp_path}/store\n")
    with connection_from(40911):
        refused = archived.run("broker", "-c", file)
    assert refused.returncode == 1
    assert "outgoing connection" in refused.stderr and SYSCTL in refused.stderr
    findings = json.loads(archived.run("doctor", "-c", file, "--output", "json").stdout)
    (finding,) = (one for one in findings if one["check"] == "port" and one["level"] == "problem")
    assert "outgoing connection" in finding["finding"] and SYSCTL in finding["change"]


@pytest.mark.usefixtures("own_network")
@pytest.mark.parametrize(("listener", "is_in_the_way"), [(HOST, True), ("0.0.0.0", True), ("127.0.0.2", False)])
def test_a_name_server_blames_a_connection_only_if_nothing_listens(tmp_path, listener, is_in_the_way):
    file = tmp_path / "namesrv.conf"
    file.write_text(f"bindAddress={HOST}\nlistenPort=40911\nkvConfigPath={tmp_path}/kv.json\n")
    with contextlib.ExitStack() as stack:
        stack.enter_context(socket.create_server((listener, 40911)))
        if not is_in_the_way:
            with connection_from(40911):
                pass
        refused = archived.run("namesrv", "-c", file)
    assert refused.returncode == 1
    assert f"listen on {HOST}:40911: Address already in use" in refused.stderr
    assert (SYSCTL in refused.stderr) != is_in_the_way


def test_the_servers_of_tests_get_no_port_of_the_ephemeral_range():
    assert max(*configured.PORTS, java.PORTS_LAST) < EPHEMERAL
    with local_cluster_of_one(e2e.Cluster.has_low_ports) as local:
        local.start()
        add(local)
        nodes = local.nodes().values()
        addresses = [node[key] for node in nodes for key in ("address", "raftAddress", "httpAddress")]
        assert max(remoting.split(address)[1] for address in [local.name_server(), *addresses]) < EPHEMERAL
