"""With default settings, a FIFO topic keeps its order, and a message gets the attempts and the delay that it is due."""

import json
import time

import pytest

import cluster as e2e
import messaging
import names
from delivery import SOON, Client, bodies, gather

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("order and attempts")]


@pytest.fixture(scope="module")
def cluster():
    with names.running("a", messageDelayLevel=" ".join(["1s"] * 18)) as running:
        yield running


@pytest.fixture
def client(cluster):
    with Client(cluster["a"]) as connected:
        yield connected


@pytest.fixture
def grpc_client(client):
    with messaging.Client(client.node["grpcAddress"]) as connected:
        yield connected


def fifo_topic(cluster, grpc_client, topic):
    """Creates a topic whose only queue has three messages of one key."""
    cluster.run(f"topic create {topic} --type fifo --queues 1")
    e2e.await_that("the route", SOON, lambda: messaging.code(grpc_client.route(topic)) == "OK")
    for body in [b"1", b"2", b"3"]:
        messaging.ok(grpc_client.send(messaging.message(topic, body, message_type="FIFO", message_group="key")))


@pytest.mark.parametrize("opts_out", [False, True])
def test_a_group_that_creates_itself_gets_a_fifo_topic_in_order(cluster, grpc_client, opts_out):
    name = f"ledger{opts_out}"
    fifo_topic(cluster, grpc_client, name)
    if opts_out:
        cluster.run(f"group create {name} --attribute fifo.ignore=true")
    (first,) = grpc_client.receive(name, name, batch_size=1).messages
    assert len(grpc_client.receive(name, name, batch_size=1).messages) == opts_out
    messaging.ok(grpc_client.ack(name, first))
    assert [one.body for one in grpc_client.receive(name, name).messages] == [b"2", b"3"][opts_out:]


def test_a_push_consumer_is_told_to_keep_the_order_only_if_all_its_topics_are_fifo(cluster, grpc_client):
    fifo_topic(cluster, grpc_client, "Steps")
    cluster.run("topic create Plain")
    for group, topics, is_fifo in [("pure", ["Steps"], True), ("mixed", ["Steps", "Plain"], False)]:
        told = messaging.ok(grpc_client.consumer(group, *topics, kind="PUSH_CONSUMER"))
        assert told.settings.subscription.fifo == is_fifo
    assert [one.body for one in grpc_client.receive("mixed", "Steps", auto_renew=True).messages] == [b"1"]


def test_more_queues_wait_for_the_backlog_of_a_fifo_topic(cluster, client, grpc_client):
    fifo_topic(cluster, grpc_client, "Accounts")
    client.group("books")
    client.commit("books", "Accounts", 0)
    assert "once its consumers have caught up" in cluster.run("topic update Accounts --queues 4").stderr
    assert cluster.queues("Accounts") == "a:1"


def test_a_group_that_consumes_dead_letters_has_its_own_attempts(client, grpc_client):
    client.topic("Orders")
    client.group("handler")
    client.send("Orders", b"poison", reconsumeTimes=16)
    client.group("billing")
    client.send_back("billing", client.pull("billing", "Orders")[0], delay_level=-1)
    client.send_back("handler", client.pull("handler", "%DLQ%billing")[0])
    (retry,) = gather(1, lambda: client.pull("handler", "%RETRY%handler"))
    assert retry.properties["RETRY_TOPIC"] == "%DLQ%billing"
    e2e.await_that("the route", SOON, lambda: messaging.code(grpc_client.route("%DLQ%billing")) == "OK")
    (received,) = grpc_client.receive("reviewer", "%DLQ%billing").messages
    assert received.system_properties.delivery_attempt == 1


def test_a_timer_message_that_is_sent_again_waits_for_its_new_delay(client):
    client.topic("Reminders")
    client.send("Reminders", b"first", properties={"TIMER_DELAY_SEC": "1"})
    (received,) = gather(1, lambda: client.pull("g", "Reminders"))
    due_ms = int(time.time() * 1000) + 3_600_000
    for asked in [{"TIMER_DELAY_SEC": "3600"}, {"TIMER_DELIVER_MS": str(due_ms)}]:
        client.send("Reminders", b"in an hour", properties=received.properties | asked)
    client.send("Reminders", b"soon", properties=received.properties | {"TIMER_DELAY_SEC": "2"})
    assert bodies(gather(1, lambda: client.pull("g", "Reminders", 1))) == [b"soon"]


def test_consume_commits_nothing_that_its_filter_hides_from_the_group(cluster, client):
    client.topic("Payments")
    with Client(cluster["a"]) as member:
        member.heartbeat("accounting", ["Payments"])
        member.commit("accounting", "Payments", 0)
    for tag in ["paid", "refund", "paid"]:
        client.send("Payments", tag.encode(), properties={"TAGS": tag})
    line = "consume Payments --group accounting --tag refund"
    e2e.await_that("the refusal", SOON, lambda: "would lose" in cluster.run(line, 1).stderr)
    assert client.offset("accounting", "Payments") == 0
    assert cluster.run(f"{line} --yes").stdout == "refund\n"


def test_the_body_of_an_open_transaction_is_shown(cluster):
    cluster.run("topic create Sales --queues 1")
    sent = cluster.run("produce Sales --body paid --property TRAN_MSG=true --property PGROUP=shop -o json")
    shown = cluster.result(f"transaction show Sales {json.loads(sent.stdout)['uniqueKey']}")
    assert (shown["topic"], shown["body"]) == ("Sales", "paid")
    assert "no undecided transaction" in cluster.run("transaction show Sales 00", 1).stderr
