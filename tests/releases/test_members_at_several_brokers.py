"""Members with different filters are connected to different brokers of one name, over remoting and gRPC."""

import functools
import json
import re
import subprocess

import pytest

import cluster as e2e
import messaging
import pages
import remoting
from messaging import code, message, named, ok, seconds

pytestmark = pytest.mark.e2e

SEND, PULL, HEARTBEAT, DESCRIBE_FILTERS = 10, 11, 34, 21122
SOON = 30
PAGE = "broker/docs/releases.md"
REPLAY = ("group", "reset", "g", "T", "--to", "skipped", "--yes")


def raftmq(cluster, *words):
    command = [e2e.binary(), *words, "-n", cluster.name_server(), "-o", "json"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def subscribe(connection, client_id, tags, version, group="g", topic="T"):
    subscription = {"topic": topic, "subString": tags, "subVersion": version}
    consumer = {"groupName": group, "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription]}
    beat = json.dumps({"clientID": client_id, "consumerDataSet": [consumer]}).encode()
    assert connection.call(HEARTBEAT, {}, beat)[0]["code"] == 0


def pull(connection, offset, group="g", topic="T"):
    """Returns the tags of the messages, and the next offset."""
    queue = {"consumerGroup": group, "topic": topic, "queueId": 0, "queueOffset": offset}
    header, body = connection.call(PULL, queue | {"maxMsgNums": 32, "sysFlag": 0, "subVersion": 0})
    return b"".join(re.findall(rb"<<(.)>>", body)).decode(), int(header["extFields"]["nextBeginOffset"])


def filters(address):
    with remoting.Connection(address) as connection:
        return json.loads(connection.call(DESCRIBE_FILTERS, {"group": "g"})[1])


def test_a_skip_at_a_follower_is_counted_outlasts_the_leader_and_is_replayed(local_cluster):
    cluster, nodes = local_cluster, local_cluster.nodes()
    leader = cluster.await_leader()
    first, second = (nodes[name] for name in nodes if name != leader)
    remoting.create_topic(nodes[leader]["address"], "T", 1)
    with remoting.Connection(first["address"]) as old, remoting.Connection(second["address"]) as new:
        subscribe(old, "old", "A", 1)
        subscribe(new, "new", "A || B", 2)
        e2e.await_that("the leader to know both", SOON, lambda: filters(first["address"])["differingTopics"] == ["T"])
        with remoting.Connection(nodes[leader]["address"]) as producer:
            for tag in "ABCBA":
                fields = remoting.send_fields("T", f"TAGS\1{tag}\2KEYS\1key{tag}\2")
                assert producer.call(SEND, fields, f"<<{tag}>>".encode())[0]["code"] == 0
        cluster.await_all_equal()

        def skipped():
            assert pull(old, 0) == ("AA", 5)
            return filters(first["address"])["skipped"]

        # The follower may learn of the other member a moment after the leader.
        e2e.await_that("the count", SOON, skipped)
        assert [(row["messages"], row["firstOffsets"]) for row in skipped()] == [(2, {"0": 1})]
        remoting.commit_offset(nodes[leader]["address"], "g", "T", 0, 5)
        refused = raftmq(cluster, *REPLAY)
        assert refused.returncode == 1
        assert "different filters" in refused.stderr

        cluster.kill(leader)
        cluster.restart(leader)
        http = nodes[cluster.await_leader()]["httpAddress"]
        old.close()
        assert 'raftmq_group_skipped_messages{group="g",topic="T"} 2' in str(e2e.http_get(http, "/metrics"))
        assert "raftmq group reset g T --to skipped" in str(e2e.http_get(http, "/group?name=g"))

        def outcome(key):
            traces = raftmq(cluster, "message", "trace", "T", key).stdout
            return traces and json.loads(traces)[0]["outcomes"][0]["text"]

        e2e.await_that("the trace", SOON, lambda: "has skipped it" in outcome("keyB"))
        assert "has skipped it" not in outcome("keyC")
        replay = json.loads(e2e.await_that("the replay", 2 * SOON, lambda: raftmq(cluster, *REPLAY).stdout))
        assert (replay["skipped"], replay["repeated"], replay["queues"][0]["toOffset"]) == (2, 2, 1)
        assert pull(new, 5) == ("", 1)
        assert pull(new, 1) == ("BBA", 5)
        assert filters(second["address"])["skipped"] == []


@pytest.fixture
def stopped_after_a_skip(local_cluster):
    """Returns the address of the leader."""
    address = local_cluster.nodes()[local_cluster.await_leader()]["address"]
    remoting.create_topic(address, "T", 1)
    with remoting.Connection(address) as old, remoting.Connection(address) as new:
        # Java raises its version at each rebalance, so the old member may have the newest.
        subscribe(new, "new", "A || B", 1)
        subscribe(old, "old", "A", 2)
        for tag in "AB":
            assert old.call(SEND, remoting.send_fields("T", f"TAGS\1{tag}\2"), f"<<{tag}>>".encode())[0]["code"] == 0
        assert pull(old, 0) == ("A", 2)
        remoting.commit_offset(address, "g", "T", 0, 2)
    e2e.await_that("the members to leave", SOON, lambda: not filters(address)["members"])
    return address


def test_a_stopped_group_is_replayed_whichever_filter_the_log_has(local_cluster, stopped_after_a_skip):
    e2e.await_that("the preview", SOON, lambda: "Start only new ones" in raftmq(local_cluster, *REPLAY[:-1]).stderr)
    replay = json.loads(raftmq(local_cluster, *REPLAY).stdout)
    assert (replay["skipped"], remoting.committed_offset(stopped_after_a_skip, "g", "T", 0)) == (1, 1)
    with remoting.Connection(stopped_after_a_skip) as unknown:
        queue = {"consumerGroup": "g", "topic": "T", "queueId": 0, "queueOffset": 1}
        assert unknown.call(PULL, queue | {"maxMsgNums": 32, "sysFlag": 0, "subVersion": 0})[0]["code"] == 24


def test_the_count_ends_when_the_group_leaves_the_topic(local_cluster, stopped_after_a_skip):
    assert filters(stopped_after_a_skip)["skipped"]
    leave = ("group", "delete-offsets", "g", "T", "--yes")
    e2e.await_that("the group to leave", SOON, lambda: raftmq(local_cluster, *leave).returncode == 0)
    assert filters(stopped_after_a_skip)["skipped"] == []


def test_a_connection_without_a_heartbeat_is_served_only_while_the_members_agree(local_cluster):
    nodes, leader = local_cluster.nodes(), local_cluster.await_leader()
    address = nodes[leader]["address"]
    follower = next(node["address"] for name, node in nodes.items() if name != leader)
    remoting.create_topic(address, "T", 1)

    def answer(at):
        with remoting.Connection(at) as unknown:
            queue = {"consumerGroup": "g", "topic": "T", "queueId": 0, "queueOffset": 0}
            header, body = unknown.call(PULL, queue | {"maxMsgNums": 32, "sysFlag": 0, "subVersion": 0})
            return header["code"], b"".join(re.findall(rb"<<(.)>>", body))

    with remoting.Connection(address) as old, remoting.Connection(address) as new:
        subscribe(new, "new", "A || B", 1)
        subscribe(old, "old", "A", 2)
        for tag in "AB":
            assert old.call(SEND, remoting.send_fields("T", f"TAGS\1{tag}\2"), f"<<{tag}>>".encode())[0]["code"] == 0
        assert answer(address) == (24, b"")
        e2e.await_that("the follower to know both", SOON, lambda: answer(follower) == (24, b""))
        old.close()
        # The follower has only the filter in the log, which was that of the old member.
        e2e.await_that("the new filter", SOON, lambda: answer(follower) == (0, b"AB"))


def test_the_commands_of_the_page_print_what_it_shows(local_cluster):
    address = local_cluster.nodes()[local_cluster.await_leader()]["address"]
    remoting.create_topic(address, "Orders", 1)
    with remoting.Connection(address) as old, remoting.Connection(address) as new:
        subscribe(old, "old", "A", 1, "billing", "Orders")
        subscribe(new, "new", "A || B", 2, "billing", "Orders")
        for tag in "ABBBBBA":
            assert new.call(SEND, remoting.send_fields("Orders", f"TAGS\1{tag}\2"), b"order")[0]["code"] == 0
        remoting.commit_offset(address, "billing", "Orders", 0, pull(old, 0, "billing", "Orders")[1])
        old.close()

        def lines(text):
            return {re.sub(r"last \d+ s", "last", line) for line in text.splitlines()} - {"..."}

        def shows(command, sample):
            words = [e2e.binary(), *command.split()[1:], "-n", local_cluster.name_server()]
            done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
            return lines(sample) <= lines(done.stdout + done.stderr)

        samples = re.findall(r"^```text\n(.*?)^```", pages.read(PAGE), re.DOTALL | re.MULTILINE)
        *replay, rollback = zip(pages.commands(pages.read(PAGE)), samples, strict=True)
        for command, sample in replay:
            e2e.await_that(f"the output of {command}", SOON, functools.partial(shows, command, sample))

        assert raftmq(local_cluster, "lane", "open", "billing", "billing_gray", "--mark", "env=gray").returncode == 0
        for _ in range(2):
            assert new.call(SEND, remoting.send_fields("Orders", "TAGS\1A\2env\1gray\2"), b"order")[0]["code"] == 0
        assert shows(*rollback)


@pytest.fixture
def grpc_client(local_cluster):
    nodes, leader = local_cluster.nodes(), local_cluster.await_leader()
    remoting.create_topic(nodes[leader]["address"], "T", 1)
    remoting.create_group(nodes[leader]["address"], "g")
    remoting.commit_offset(nodes[leader]["address"], "g", "T", 0, 0)
    with messaging.Client(nodes[leader]["grpcAddress"]) as client:
        e2e.await_that("the route", SOON, lambda: code(client.route("T")) == "OK")
        yield client


def declare(client, kind, tags):
    entry = {"topic": named("T"), "expression": {"type": "TAG", "expression": tags}}
    ok(client.settings(client_type=kind, subscription={"group": named("g"), "subscriptions": [entry]}))


def start_receive(client, tags, **fields):
    return client.start_receive("g", "T", filter_expression={"type": "TAG", "expression": tags}, **fields)


def test_a_push_consumer_gets_what_its_settings_add_to_the_filter_of_its_receives(grpc_client):
    declare(grpc_client, "PUSH_CONSUMER", "A")
    declare(grpc_client, "PUSH_CONSUMER", "B")
    for tag in "ABC":
        ok(grpc_client.send(message("T", tag.encode(), tag=tag)))
    received = messaging.Received(start_receive(grpc_client, "A", auto_renew=True))
    assert [one.body for one in received.messages] == [b"A", b"B"]


def test_a_waiting_receive_passes_nothing_once_its_consumer_has_another_filter(local_cluster, grpc_client):
    http = local_cluster.nodes()[local_cluster.await_leader()]["httpAddress"]
    declare(grpc_client, "SIMPLE_CONSUMER", "A")
    waiting = start_receive(grpc_client, "A", long_polling_timeout=seconds(20))
    e2e.await_that("the receive to wait", SOON, lambda: "raftmq_parked_pulls 1" in str(e2e.http_get(http, "/metrics")))
    declare(grpc_client, "SIMPLE_CONSUMER", "A || B")
    for tag in "BA":
        ok(grpc_client.send(message("T", tag.encode(), tag=tag)))
    assert code(messaging.Received(waiting)) == "MESSAGE_NOT_FOUND"
    received = messaging.Received(start_receive(grpc_client, "A || B"))
    assert [one.body for one in received.messages] == [b"B", b"A"]
