"""What the access port answers, and requests that have reached the wrong broker name."""

import json
import signal
import socket

import pytest

import cluster as e2e
import configured
import names
import remoting
from delivery import ACK, SEND_BACK, SOON, Client, bodies, queue
from networks.access import await_route, open_ports, route

pytestmark = pytest.mark.e2e

PUT_KV, CLUSTER_INFO, SHORT_SEND, HEARTBEAT, PRODUCERS, WIPE = 100, 106, 310, 34, 204, 205
END_TRANSACTION = 37
SYSTEM_ERROR, NOT_SUPPORTED, GO_AWAY = 1, 3, 1500
SUSPEND_WITH_EXPRESSION = 6


@pytest.fixture(scope="module")
def cluster():
    with names.running() as running:
        running.add("a", 3)
        running.add("b", embeddedNamesrvPort="none")
        running.await_current()
        running.run("topic create T --queues 1")
        yield running


def own_addresses(brokers):
    return {node["address"] for node in brokers.all_nodes.values()}


def test_a_client_on_loopback_needs_only_the_port_of_any_member(cluster):
    open_ports(cluster["b"])
    for address in open_ports(cluster["a"]).values():
        await_route(address, "T", {"a": {address}, "b": own_addresses(cluster["b"])})
        header, _ = remoting.ask(address, remoting.SEND_MESSAGE, remoting.send_fields("T", ""), b"one", SOON)
        assert remoting.read_id(header["extFields"]["msgId"])[0] == address
        # Older clients read only this form.
        assert f'{{0:"{address}"'.encode() in remoting.ask(address, remoting.GET_ROUTE, {"topic": "T"})[1]


def test_each_broker_name_has_its_own_access_address(cluster):
    ports = [open_ports(cluster["a"], "127.0.0.9:1")["n2"], open_ports(cluster["b"], "127.0.0.9:2")["n1"]]
    expected = {"a": {"127.0.0.9:1"}, "b": {"127.0.0.9:2"}}
    for address in ports:
        await_route(address, "T", expected)
        listed = json.loads(remoting.ask(address, CLUSTER_INFO)[1])["brokerAddrTable"]
        assert {name: set(one["brokerAddrs"].values()) for name, one in listed.items()} == expected
    assert route(cluster.name_server, "T") == {name: own_addresses(cluster[name]) for name in "ab"}


def test_broker_names_with_one_access_address_keep_their_own(cluster):
    open_ports(cluster["b"], "127.0.0.9:1")
    address = open_ports(cluster["a"], "127.0.0.9:1")["n1"]
    await_route(address, "T", {name: own_addresses(cluster[name]) for name in "ab"})
    log = cluster["a"].log_of("n1")
    e2e.await_that("the warning", SOON, lambda: "the same remotingAccessAddr" in log.read_text())


def test_no_change_reaches_the_name_servers_in_the_name_of_the_broker(cluster):
    with remoting.Connection(open_ports(cluster["b"])["n1"], SOON) as client:
        assert client.call(PUT_KV, {"namespace": "n", "key": "k", "value": "v"})[0]["code"] == NOT_SUPPORTED


@pytest.mark.parametrize("count", [1, 2])
def test_no_change_reaches_only_one_of_the_name_servers(count):
    others = ";".join(f"127.0.0.1:{port}" for port in configured.free_ports(count))
    with configured.running_brokers({"namesrvAddr": others}, count=1) as brokers:
        address = open_ports(brokers)["n1"]
        with pytest.raises(remoting.Failed, match="only one of the name servers"):
            remoting.ask(address, WIPE, {"brokerName": "E2eBroker"})


def test_tools_see_a_consumer_that_is_connected_only_to_a_follower(cluster):
    ports = open_ports(cluster["a"])
    del ports[cluster["a"].await_leader()]
    cluster.run("group create tunnelled")
    consumer = {"groupName": "tunnelled", "subscriptionDataSet": [{"topic": "T", "subString": "*"}]}
    beat = json.dumps({"clientID": "laptop", "consumerDataSet": [consumer]}).encode()
    first, second = (remoting.Connection(address, SOON) for address in ports.values())
    with first, second:
        for connection in (first, second):
            assert connection.call(HEARTBEAT, {}, beat)[0]["code"] == 0
            e2e.await_that("one member", SOON, lambda: cluster.result("group lag tunnelled")["members"] == 1)


def test_tools_at_a_follower_see_a_consumer_that_is_connected_only_to_the_leader(cluster):
    open_ports(cluster["b"])
    ports = open_ports(cluster["a"])
    del ports[cluster["a"].await_leader()]
    cluster.run("group create inside")
    with Client(cluster["a"]) as client:
        client.heartbeat("inside", ["T"])
        for address in ports.values():
            await_route(address, "T", {"a": {address}, "b": own_addresses(cluster["b"])})
            assert cluster.result(f"group lag inside -n {address}")["members"] == 1
            assert len(cluster.result(f"cluster replicas a -n {address}")["followers"]) == 2
            assert "are running" in cluster.run(f"consume T --group inside -n {address}", 1).stderr


def test_a_change_that_would_reach_only_one_broker_is_refused(cluster):
    open_ports(cluster["b"])
    address = open_ports(cluster["a"])["n1"]
    await_route(address, "T", {"a": {address}, "b": own_addresses(cluster["b"])})
    assert "nothing was changed" in cluster.run(f"cluster config * --set maxMessageSize=123456 -n {address}", 1).stderr
    assert "123456" not in cluster.run("cluster config *").stdout
    assert "nothing was changed" in cluster.run(f"cluster clean --yes -n {address}", 1).stderr
    assert "only one of them is shown" in cluster.run(f"cluster clean -n {address}").stderr
    for view in ("config a", "list", "namesrv-config"):
        assert "only one of them is shown" in cluster.command(f"cluster {view} -n {address}").stderr, view


def test_ids_keep_their_length_if_the_access_address_has_another_ip_version(cluster):
    address = open_ports(cluster["b"], "[::1]:9")["n1"]
    e2e.await_that("the route", SOON, lambda: route(address, "T")["b"] == {"[::1]:9"})
    header, _ = remoting.ask(address, remoting.SEND_MESSAGE, remoting.send_fields("T", ""), b"one", SOON)
    assert len(header["extFields"]["msgId"]) == 32


def test_health_names_a_member_without_the_port():
    with names.running("a", members=3) as cluster:
        open_ports(cluster["a"], "127.0.0.9:3")
        keys = "remotingListenPort=0\nremotingAccessAddr=127.0.0.9:3\n"
        (cluster["a"].folder / "n3.conf").write_text(cluster["a"].properties("n3") + keys)

        def problems():
            found = json.loads(cluster.command("health -o json").stdout or "{}").get("problems", [])
            return [(one["reason"], one["members"]) for one in found]

        e2e.await_that("the problem", SOON, lambda: problems() == [("AccessPortMissing", ["n3"])])
        cluster.run("health", code=1)


def test_health_compares_the_access_addresses_of_broker_names():
    with names.running("a", "b") as cluster:

        def await_notes(expected):
            def found():
                view = json.loads(cluster.command("health -o json").stdout or "{}")
                return [(one["reason"], one["broker"]) for one in view.get("notes", [])]

            e2e.await_that(str(expected), SOON, lambda: found() == expected)

        open_ports(cluster["a"], "127.0.0.9:3")
        await_notes([("AccessAddressMissing", "b")])
        cluster.run("health")
        open_ports(cluster["b"], "127.0.0.9:3")
        await_notes([("AccessAddressShared", name) for name in "ab"])
        open_ports(cluster["b"], "127.0.0.9:4")
        await_notes([])


def test_a_stopping_broker_sends_a_java_consumer_away_before_it_closes():
    with configured.running_brokers({}) as brokers, Client(brokers) as client:
        client.topic("T")
        leader = brokers.await_leader()
        pull = queue("g", "T", 0) | {"queueOffset": 0, "maxMsgNums": 1, "subscription": "*"}
        pull |= {"sysFlag": SUSPEND_WITH_EXPRESSION, "suspendTimeoutMillis": 15000}
        with remoting.Connection(open_ports(brokers, "127.0.0.9:3")[leader], SOON) as consumer:
            consumer.write(remoting.PULL_MESSAGE, pull | {"suspendTimeoutMillis": 1}, language="JAVA", version=513)
            consumer.answer()
            consumer.write(remoting.PULL_MESSAGE, pull, language="JAVA", version=513)
            brokers.signal([leader], signal.SIGTERM)
            while consumer.answer()[0]["code"] != GO_AWAY:
                consumer.write(remoting.PULL_MESSAGE, pull, language="JAVA", version=513)
        assert brokers.processes.pop(leader).wait(SOON) == 0


def test_a_producer_that_waits_for_a_reply_is_known_before_its_heartbeat(cluster):
    address = open_ports(cluster["b"])["n1"]
    fields = remoting.send_fields("T", "REPLY_TO_CLIENT\x01asker\x02")

    def producers_after_send(connection):
        assert connection.call(remoting.SEND_MESSAGE, fields, b"question")[0]["code"] == 0
        _, body = connection.call(PRODUCERS, {"producerGroup": fields["producerGroup"]})
        return [(one["clientId"], one["clientAddr"]) for one in json.loads(body)["connectionSet"]]

    with remoting.Connection(address, SOON) as client, remoting.Connection(address, SOON) as bridge:
        known = producers_after_send(client)
        assert [name for name, _ in known] == ["asker"]
        assert producers_after_send(bridge) == known, "a client that sends the request on does not get its reply"


def test_health_says_what_it_cannot_check_through_the_port(cluster):
    for address in open_ports(cluster["a"]).values():
        done = cluster.command(f"health -n {address}")
        assert done.returncode != 0 and "not through the access port" in " ".join(done.stdout.split())


def test_a_request_for_another_broker_name_has_no_effect(cluster):
    cluster.run("topic create Named --queues 1")
    with Client(cluster["a"]) as client:
        client.group("g")
        for name in ("a", "a@n2", ""):
            client.send("Named", b"own", bname=name)
        client.commit("g", "Named", 1)
        for name in ("b", "ab", "b@a"):
            for code in (remoting.PULL_MESSAGE, remoting.UPDATE_CONSUMER_OFFSET, ACK, SEND_BACK, END_TRANSACTION):
                fields = queue("g", "Named", 0) | {"queueOffset": 0, "maxMsgNums": 1, "commitOffset": 3, "bname": name}
                header, body = client.call(code, fields)
                assert (header["code"], body) == (SYSTEM_ERROR, b"")
                assert f"for the broker name {name}, but its address leads to a" in header["remark"]
        # Java's retry of an asynchronous send that has failed at b.
        short = dict(zip("abcdefghn", ["p", "Named", "TBW102", 1, 0, 0, 1, 0, "b"], strict=True))
        client.ok(SHORT_SEND, short, b"retried")
        client.send("Named", b"retried", bname="b")
        assert bodies(client.pull("g", "Named")) == [b"own"] * 3 + [b"retried"] * 2
        assert remoting.committed_offset(client.node["address"], "g", "Named", 0) == 1


def test_a_follower_sends_outside_clients_to_the_leader(brokers):
    ports = open_ports(brokers, "127.0.0.9:3")
    del ports[brokers.await_leader()]
    # Less than the time after which an idle connection ends.
    with remoting.Connection(ports.popitem()[1], 100) as client:
        assert client.call(remoting.SEND_MESSAGE, remoting.send_fields("T", ""), b"one")[0]["code"] == 0
        assert client.socket.recv(1) == b""


def test_the_port_is_as_closed_to_strangers_as_the_others():
    with configured.running_brokers(configured.SECURED | {"tls.server.mode": "enforcing"}, count=1) as brokers:
        address, tls = open_ports(brokers)["n1"], brokers.tls
        remoting.create_topic(address, "T", 1, configured.ROOT, tls)
        e2e.await_that("the route", SOON, lambda: route(address, "T", tls) == {"E2eBroker": {address}})
        with pytest.raises((OSError, remoting.Failed)):
            route(address, "T")
        with remoting.Connection(address, SOON, tls=tls) as stranger:
            for code, fields in [(remoting.SEND_MESSAGE, remoting.send_fields("T", "")), (PUT_KV, {"key": "k"})]:
                assert stranger.call(code, fields, b"one")[0]["code"] == remoting.NO_PERMISSION


def test_a_taken_port_is_a_warning_and_opens_when_it_is_free():
    (port,) = configured.free_ports(1)
    with (
        socket.create_server(("127.0.0.1", port)) as other,
        configured.running_brokers({"remotingListenPort": port}, count=1) as brokers,
    ):
        e2e.await_that("the warning", SOON, lambda: "cannot listen" in brokers.log_of("n1").read_text())
        other.close()
        e2e.await_that("the port", SOON, lambda: names.is_listening(f"127.0.0.1:{port}"))
