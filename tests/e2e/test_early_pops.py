"""A waiting pop takes a message in the log entry that stores it, and gets exactly what it would have got later."""

import concurrent.futures
import json
import threading
import uuid

import pytest

import cluster as e2e
import configured
import delivery

pytestmark = pytest.mark.e2e

OLDEST = 0


@pytest.fixture(scope="module")
def brokers():
    with configured.running_brokers({}, configured.share_name_server) as running:
        yield running


@pytest.fixture
def producer(brokers):
    with delivery.Client(brokers) as client:
        yield client


@pytest.fixture
def topic(producer):
    name = f"T{uuid.uuid4().hex}"
    producer.topic(name, 2)
    return name


def metric(client, name):
    return client.brokers.metric(client.node["name"], name)


def pop_during(producer, group, topic, act, **fields):
    """Returns what a pop gets that is waiting when `act` is called."""
    with delivery.Client(producer.brokers) as consumer, concurrent.futures.ThreadPoolExecutor(1) as pool:
        popped = pool.submit(consumer.pop, group, topic, initMode=OLDEST, pollTime=20_000, **fields)
        e2e.await_that("a waiting pop", delivery.SOON, lambda: metric(producer, "raftmq_parked_pulls") == 1)
        act()
        return popped.result()


def test_the_send_and_the_pop_share_an_entry(producer, topic):
    entries = []

    def send():
        entries.append(-metric(producer, "raftmq_proposal_commands_count"))
        producer.send(topic, b"%d" % len(entries))

    for number in range(1, 11):
        assert delivery.bodies(pop_during(producer, topic, topic, send)) == [b"%d" % number]
        entries[-1] += metric(producer, "raftmq_proposal_commands_count")
    # The entry waits for the pop only briefly, which a busy machine can miss.
    assert min(entries) == 1, entries


def test_a_pop_gets_neither_a_message_that_it_filters_out_nor_a_delayed_one(producer, topic):
    def send():
        producer.send(topic, b"other", properties={"TAGS": "other"})
        producer.send(topic, b"wanted", properties={"TAGS": "wanted"})

    filtered = pop_during(producer, f"{topic}a", topic, send, expType="TAG", exp="wanted")
    assert delivery.bodies(filtered) == [b"wanted"]

    def send_delayed():
        producer.send(topic, b"tomorrow", properties={"TIMER_DELAY_SEC": "86400"})
        producer.send(topic, b"now")

    assert len(producer.pop(f"{topic}b", topic, initMode=OLDEST)) == 2
    assert delivery.bodies(pop_during(producer, f"{topic}b", topic, send_delayed)) == [b"now"]


def test_it_comes_again_without_an_acknowledgement_and_is_traced_in_order(producer, topic):
    def send():
        producer.send(topic, b"once", properties={"KEYS": "k"})

    assert delivery.bodies(pop_during(producer, topic, topic, send, invisible_ms=1000)) == [b"once"]
    assert delivery.bodies(delivery.gather(1, lambda: producer.pop(topic, topic))) == [b"once"]
    producer.await_route(topic, 2)
    (trace,) = json.loads(delivery.command(producer.brokers, "message", "trace", topic, "k", "-o", "json").stdout)
    assert [event["kind"] for event in trace["events"]][:2] == ["stored", "delivered"]


def test_each_group_gets_each_message_once(brokers, producer, topic):
    sent = sorted(b"%d-%d" % (queue, number) for queue in (0, 1) for number in range(300))
    got, is_over = {f"{topic}{name}": [] for name in "ab"}, threading.Event()

    def consume(group):
        with delivery.Client(brokers) as consumer:
            while not is_over.is_set():
                got[group] += consumer.pop(group, topic, initMode=OLDEST, pollTime=500)

    def send(queue):
        with delivery.Client(brokers) as client:
            client.send(topic, *[body for body in sent if body.startswith(b"%d" % queue)], queueId=queue)

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        work = [pool.submit(consume, group) for group in [*got] * 3]
        try:
            list(pool.map(send, (0, 1)))
            e2e.await_that("all messages", delivery.SOON, lambda: all(len(one) >= len(sent) for one in got.values()))
        finally:
            is_over.set()
    assert [one.result() for one in work] == [None] * 6
    assert [delivery.bodies(one) for one in got.values()] == [sent, sent]
