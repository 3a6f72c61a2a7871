"""Lag, orderly pops, dead letters, cancelled timers and latencies have the values that RocketMQ 5.5.0 gives."""

import contextlib
import json
import re

import pytest

import cluster as e2e
import configured
import pops
import remoting

pytestmark = pytest.mark.e2e

SEND, RUNTIME_INFO, HEARTBEAT, UPDATE_GROUP, CONSUME_STATS = 10, 28, 34, 200, 208


@pytest.fixture
def broker():
    with configured.running_brokers({"commitLogPreallocateBytes": 1 << 20}, count=1) as group:
        yield group


@pytest.fixture
def client(broker):
    client = remoting.Client([broker.all_nodes["n1"]["address"]])
    remoting.create_topic(client.address(), "T", 8)
    yield client
    client.next_replica()


def send(client, key, **properties):
    text = "".join(f"{name}\1{value}\2" for name, value in {"UNIQ_KEY": key, **properties}.items())
    return client.call(SEND, remoting.send_fields("T", text), f"<{key}>".encode())[0]["code"]


def pulled(client, topic):
    with contextlib.closing(remoting.Connection(client.address())) as connection:
        return remoting.pull(connection, topic, 0, 0)[1]


def lags(broker, client):
    """The lag of the group by request 208, by the metrics and by the console."""
    body = client.call(CONSUME_STATS, {"consumerGroup": pops.GROUP})[1]
    rows = map(json.loads, re.findall(rb"\{[^{}]*brokerOffset[^{}]*\}", body))
    page = e2e.http_get(broker.all_nodes["n1"]["httpAddress"], "/groups").decode()
    shown = re.search(rf"{pops.GROUP}\s+(\d+)", re.sub("<[^>]*>", " ", page))
    by_request = sum(row["brokerOffset"] - row["consumerOffset"] for row in rows)
    return by_request, broker.metric("n1", "raftmq_group_lag_messages"), int(shown[1])


def test_queues_that_a_group_has_not_begun_count_as_lag(broker, client):
    for number in range(40):
        client.send("T", number % 8, f"{number:032X}")
    remoting.create_group(client.address(), pops.GROUP)
    remoting.commit_offset(client.address(), pops.GROUP, "T", 0, 2)
    assert lags(broker, client) == (38, 38, 38)


def test_messages_that_wait_to_be_popped_again_count_as_lag(broker, client):
    consumer = {"groupName": pops.GROUP, "subscriptionDataSet": [{"topic": "T", "subString": "*"}]}
    beat = json.dumps({"clientID": "c", "consumerDataSet": [consumer]}).encode()
    assert client.call(HEARTBEAT, {}, beat)[0]["code"] == 0
    for key in range(5):
        send(client, key)
    assert len(pops.pop(client, "T", invisibleTime=100)) == 5
    e2e.await_that("the retries", 20, lambda: broker.metric("n1", "raftmq_pops_retried_total") == 5)
    assert lags(broker, client) == (5, 5, 5)


def test_a_group_that_only_pops_has_the_topic_by_which_tools_find_it(broker, client):
    pops.pop(client, "T")
    route = e2e.await_that("a route", 20, lambda: remoting.master(broker.name_server(), f"%RETRY%{pops.GROUP}"))
    assert route == client.address()


def test_an_orderly_pop_repeats_everything_from_the_first_open_message(client):
    for key in range(3):
        send(client, key)
    first = pops.pop(client, "T", order="true", invisibleTime=500)
    assert [pops.ack(client, message) for message in first[1:]] == [0, 0]
    again = e2e.await_that("the messages", 20, lambda: pops.pop(client, "T", order="true"))
    assert [message.key for message in again] == [0, 1, 2]
    assert [pops.ack(client, message) for message in again] == [0, 0, 0]
    assert remoting.committed_offset(client.address(), pops.GROUP, "T", 0) == 3


def test_a_popped_dead_letter_counts_its_attempts_as_behind_the_proxy(client):
    client.call(UPDATE_GROUP, {}, json.dumps({"groupName": pops.GROUP, "retryMaxTimes": 2}).encode())
    send(client, 1)
    for times in range(3):
        assert e2e.await_that("a pop", 20, lambda: pops.pop(client, "T", invisibleTime=100))[0].times == times
    record = e2e.await_that("the dead letter", 20, lambda: pulled(client, f"%DLQ%{pops.GROUP}"))
    assert int.from_bytes(record[72:76], "big") == 4


def test_a_marker_cancels_its_timer_and_no_other(client):
    due = pops.now_ms() + 4000
    assert send(client, "A", TIMER_DELIVER_MS=due) == 0
    assert send(client, "B", TIMER_DELIVER_MS=due, TIMER_DEL_UNIQKEY="A") == 0
    assert send(client, "C", TIMER_DELIVER_MS=due) == 0
    assert send(client, "D", TIMER_DELAY_SEC=4, TIMER_DEL_UNIQKEY="C") == 13
    assert send(client, "E", TIMER_DELIVER_MS=1, TIMER_DEL_UNIQKEY="C") == 13
    e2e.await_that("the other timer", 20, lambda: b"<C>" in pulled(client, "T"))
    assert remoting.queue_bounds(client.address(), "T", 0) == (0, 1)


def test_the_runtime_info_has_the_latencies_of_recent_sends(client):
    def info():
        table = json.loads(client.call(RUNTIME_INFO, {})[1])["table"]
        counts = [int(part.split(":")[1]) for part in table["putMessageDistributeTime"].split()]
        return (len(counts), sum(counts)) == (13, 7) and table

    for key in range(7):
        send(client, key)
    table = e2e.await_that("seven sends in thirteen ranges", 20, info)
    assert float(table["putLatency999"]) >= float(table["putLatency99"]) > 0
