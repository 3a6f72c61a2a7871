"""Tools that act on lag, progress and routes are told the truth."""

import contextlib
import itertools
import json
import struct

import pytest

import cluster as e2e
import configured
import delivery
import remoting
from delivery import SOON, Client, bodies

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("progress")]

WIPE_WRITE_PERMISSION, RESET_AT_CLIENT, RESET, ALL_PROGRESS, SEND_BATCH, STATIC_TOPIC = 205, 220, 222, 317, 320, 513
WRITE = 2
GET_RUNTIME_INFO = 28
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def brokers():
    with configured.running_brokers({"metricsExporterType": "PROM"}, count=1) as running:
        yield running


@pytest.fixture
def client(brokers):
    with Client(brokers) as connected:
        yield connected


@pytest.fixture
def name(client):
    """A topic with ten messages and a group, which no other test uses."""
    name = f"case{next(NUMBERS)}"
    client.topic(name)
    client.group(name)
    client.send(name, *[b"job"] * 10)
    client.await_route(name)
    return name


def offsets(row):
    return row["consumerOffset"], row["pullOffset"], row["brokerOffset"]


def test_popped_messages_are_lag_until_they_are_acknowledged(client, name):
    assert len(client.pop(name, name, initMode=0)) == 10
    assert offsets(client.progress(name)[name, 0]) == (0, 10, 10)
    client.await_lag(name, 10)
    assert client.lag(name, "rocketmq_consumer_lag_messages") == 10


def test_pulled_messages_are_in_flight_until_they_are_committed(client, name):
    assert len(client.pull(name, name)) == 10
    client.commit(name, name, 4)
    assert offsets(client.progress(name)[name, 0]) == (4, 10, 10)
    assert b'"pullOffset":10' in client.ok(ALL_PROGRESS, {})[1].split(f'"{name}":'.encode())[1].split(b"]")[0]


def test_a_retry_is_lag_while_it_waits_for_its_delay(brokers, client, name):
    client.send_back(name, client.pull(name, name)[0], delay_level=18)
    client.commit(name, name, 10)
    client.await_lag(name, 1)
    assert '"delayedRetries": 1' in delivery.command(brokers, "group", "lag", name, "-o", "json").stdout


def test_a_topic_that_is_read_from_assigned_queues_is_part_of_the_progress(client, name):
    client.topic("subscribed")
    client.heartbeat(name, ["subscribed"])
    client.pull(name, name)
    client.commit(name, name, 7)
    for fields in ({}, {"topic": name}, {"topicList": name}):
        assert client.progress(name, **fields)[name, 0]["consumerOffset"] == 7


def test_a_group_has_no_lag_while_it_broadcasts(client, name):
    client.commit(name, name, 1)
    client.await_lag(name, 9)
    client.heartbeat(name, [name], "BROADCASTING")
    client.await_lag(name, 0)
    client.heartbeat(name, [name])
    client.await_lag(name, 9)


def test_a_group_is_owed_its_messages_again_when_the_member_that_broadcast_is_gone(brokers, client, name):
    client.commit(name, name, 1)
    with Client(brokers) as mistaken:
        mistaken.heartbeat(name, [name], "BROADCASTING")
        assert client.progress(name) == {}
    e2e.await_that("the lag", SOON, lambda: client.progress(name))
    assert offsets(client.progress(name)[name, 0]) == (1, 1, 10)


def test_one_member_that_broadcasts_hides_no_lag_of_the_others(brokers, client, name):
    client.commit(name, name, 1)
    client.heartbeat(name, [name])
    with Client(brokers) as mistaken:
        mistaken.heartbeat(name, [name], "BROADCASTING")
        assert offsets(client.progress(name)[name, 0]) == (1, 1, 10)


def test_the_command_shows_the_lag_in_a_topic_that_no_member_reads(brokers, client, name):
    client.topic("subscribed")
    client.commit(name, name, 5)
    client.heartbeat(name, ["subscribed"])
    assert json.loads(delivery.command(brokers, "group", "lag", name, "-o", "json").stdout)["lag"] == 5


def test_a_reset_reaches_every_member_that_broadcasts_or_is_refused(brokers, client, name):
    reset = {"topic": name, "group": name, "timestamp": 0, "isForce": "true", "queueId": -1, "offset": -1}
    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(Client(brokers)) for _ in range(3)]
        for member in members:
            member.heartbeat(name, [name], "BROADCASTING")
        client.ok(RESET, reset)
        for member in members:
            frames = iter(member.read, None)
            assert next(body for header, body in frames if header["code"] == RESET_AT_CLIENT).endswith(b":0}}")
    e2e.await_that("a refusal", SOON, lambda: client.call(RESET, reset)[0]["code"] != remoting.SUCCESS)


def test_the_figures_for_tools_follow_the_sends(client, name):
    def is_measured():
        client.send(name, b"a", properties={"TIMER_DELAY_MS": 100})
        table = json.loads(client.ok(GET_RUNTIME_INFO, {})[1])["table"]
        return all(float(table[key]) > 0 for key in ("putMessageEntireTimeMax", "timerEnqueueTps", "timerDequeueTps"))

    e2e.await_that("the figures", SOON, is_measured)


def test_each_message_of_a_batch_gets_the_properties_of_a_send_hook(client, name):
    def packed(body, properties):
        encoded = delivery.encode_properties(properties).encode()
        rest = struct.pack(">iiii", 0, 0, 0, len(body)) + body + struct.pack(">h", len(encoded)) + encoded
        return struct.pack(">i", 4 + len(rest)) + rest

    batch = packed(b"a", {"UNIQ_KEY": "A"}) + packed(b"b", {"UNIQ_KEY": "B", "traceparent": "own"})
    outer = delivery.encode_properties({"traceparent": "hooked", "UNIQ_KEY": "OUTER", "TAGS": "outer"})
    client.ok(remoting.SEND_MESSAGE, remoting.send_fields(name, outer, batch="true"), batch)
    stored = [message.properties for message in client.pull(name, name, 10)]
    assert [(one["UNIQ_KEY"], one["traceparent"], one.get("TAGS")) for one in stored] == [
        ("A", "hooked", None),
        ("B", "own", None),
    ]


def test_the_first_mapping_of_a_static_topic_is_an_ordinary_topic(client):
    def place(*generations):
        items = [
            {"gen": number, "queueId": 0, "bname": broker, "logicOffset": 0, "startOffset": 0, "endOffset": -1}
            for number, broker in enumerate(generations)
        ]
        mapping = {"topic": "shuffle", "totalQueues": 1, "bname": "E2eBroker", "hostedQueues": {"0": items}}
        fields = {"topic": "shuffle", "defaultTopic": "TBW102", "readQueueNums": 1, "writeQueueNums": 1, "perm": 6}
        fields |= {"topicFilterType": "SINGLE_TAG", "order": "false"}
        return client.call(STATIC_TOPIC, fields, json.dumps(mapping).encode())[0]["code"]

    assert place("E2eBroker") == remoting.SUCCESS
    client.send("shuffle", b"row")
    assert bodies(client.pull("streams", "shuffle")) == [b"row"]
    assert place("E2eBroker", "other") != remoting.SUCCESS


def test_wiping_the_write_permission_covers_the_names_of_followers():
    settings = {"sendThroughFollowers": "true", "sendThroughFollowersTopics": "spread"}
    with configured.running_brokers(settings, configured.share_name_server) as trio, Client(trio) as client:

        def writable():
            with remoting.Connection(trio.name_server()) as names:
                _, route = names.call(remoting.GET_ROUTE, {"topic": "spread", "acceptStandardJsonOnly": "true"})
            return [one["brokerName"] for one in json.loads(route or "{}").get("queueDatas", []) if one["perm"] & WRITE]

        client.topic("spread")
        e2e.await_that("the names of the followers", SOON, lambda: len(writable()) == 3)
        remoting.ask(trio.name_server(), WIPE_WRITE_PERMISSION, {"brokerName": "E2eBroker"})
        assert writable() == []
