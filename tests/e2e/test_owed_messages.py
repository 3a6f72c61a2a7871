"""A group gets what it is owed: in queues that were added or hidden, under other broker names, and after it has changed
how it consumes."""

import contextlib
import itertools

import pytest

import cluster as e2e
import configured
import delivery
import messaging
import remoting
from delivery import SOON, Client, bodies, gather

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("owed_messages")]

SEGMENT_BYTES = 2 << 20
SETTINGS = {"mappedFileSizeCommitLog": SEGMENT_BYTES, "maxMessageSize": 1 << 19, "messageDelayLevel": "1s 1s 1s 1s"}
NUMBERS = itertools.count()


@contextlib.contextmanager
def broker_name(name, first=None):
    shared = {"namesrvAddr": first.name_server()} if first else {}
    with configured.running_brokers(SETTINGS | {"brokerName": name} | shared, count=1) as brokers:
        yield brokers


@pytest.fixture(scope="module")
def first():
    with broker_name("a") as brokers:
        yield brokers


@pytest.fixture
def client(first):
    with Client(first) as connected:
        yield connected


@pytest.fixture
def name(client):
    """A topic of one queue and a group, which no other test uses."""
    name = f"case{next(NUMBERS)}"
    client.topic(name)
    client.group(name)
    return name


def age(client):
    """Writes more than a segment. Until then, even a new group begins with the first message."""
    client.topic("filler")
    client.send("filler", *[bytes(SEGMENT_BYTES // 5)] * 11)


def consume_one(client, name):
    client.send(name, b"first")
    client.commit(name, name, 1)


@pytest.mark.parametrize("way", ["pull", "pop", "ordered pop"])
def test_a_queue_that_was_added_is_read_from_its_beginning(client, name, way):
    consume_one(client, name)
    client.topic(name, 2)
    client.send(name, b"a", b"b", queueId=1)
    age(client)
    client.await_lag(name, 2)
    if way == "pull":
        assert client.offset(name, name, 1) == 0
    else:
        assert bodies(client.pop(name, name, order=str(way != "pop").lower())) == [b"a", b"b"]


def test_a_new_group_skips_in_all_queues_what_came_before_it(client, name):
    client.topic(name, 2)
    for queue_id in range(2):
        client.send(name, b"old", queueId=queue_id)
    age(client)
    assert client.offset(name, name, 0) is None
    client.commit(name, name, 1)
    client.send(name, b"new", queueId=1)
    assert client.offset(name, name, 1) == 0, "a consumer of unknown wishes misses nothing"
    client.heartbeat(name, [name])
    assert client.offset(name, name, 1) == 1


def test_a_queue_that_was_hidden_still_reaches_both_kinds_of_consumers(client, name):
    popper, retry = f"{name}pop", f"%RETRY%{name}"
    client.group(popper)
    client.topic(name, 2)
    for group in (name, popper):
        client.commit(group, name, 0, queue_id=1)
    client.send(name, b"hidden", queueId=1)
    client.topic(name, 1)
    assert client.progress(name)[name, 1]["brokerOffset"] == 1
    assert bodies(client.pop(popper, name)) == [b"hidden"]
    client.heartbeat(name, [name, retry])
    (message,) = gather(1, lambda: client.pull(name, name) + client.pull(name, retry))
    assert (message.body, message.properties["RETRY_TOPIC"]) == (b"hidden", name)


@pytest.mark.parametrize("way", ["pull", "pop"])
def test_a_new_broker_name_is_read_from_its_beginning(first, client, name, way):
    consume_one(client, name)
    with broker_name(f"{name}b", first) as second, Client(second) as there:
        there.topic(name)
        there.send(name, b"a", b"b")
        age(there)
        if way == "pull":
            assert there.offset(name, name) == 0
        else:
            assert bodies(there.pop(name, name)) == [b"a", b"b"]


def test_a_drain_waits_for_a_group_of_another_name_and_for_dead_letters(first, client, name):
    consume_one(client, name)
    with broker_name(f"{name}b", first) as second, Client(second) as there:
        address, dead = ("--address", there.node["httpAddress"]), "%DLQ%failing"

        def await_status(text):
            e2e.await_that(text, 2 * SOON, lambda: text in delivery.command(second, "status", *address).stdout)

        there.topic(name)
        there.group("failing")
        there.send(name, b"unread")
        there.send_back("failing", there.pull("failing", name)[0], delay_level=-1)
        assert delivery.command(second, "admin", "drain", "--notice", "1s", *address).returncode == 0
        await_status(f"consumer group {name} in topic {name}")
        there.group(name)
        there.commit(name, name, 1)
        await_status(f"waiting for the dead letters in {dead} ")
        there.commit("failing", dead, 1)
        await_status(", drained")


@pytest.mark.parametrize("is_ordered", [False, True])
def test_the_retries_of_a_group_that_pulled_reach_it_when_it_pops(client, name, is_ordered):
    client.send(name, b"failed")
    client.send_back(name, client.pull(name, name)[0])
    client.commit(name, name, 1)
    client.await_lag(name, 1)
    assert bodies(gather(1, lambda: client.pop(name, name, order=str(is_ordered).lower()))) == [b"failed"]


def test_the_retries_of_a_group_that_popped_reach_it_when_it_pulls(client, name):
    retry = f"%RETRY%{name}"
    client.send(name, b"failed")
    assert bodies(client.pop(name, name, invisible_ms=500, initMode=0)) == [b"failed"]
    client.heartbeat(name, [name, retry])
    (message,) = gather(1, lambda: client.pull(name, name, 1) + client.pull(name, retry))
    assert (message.body, message.properties["RETRY_TOPIC"]) == (b"failed", name)
    client.commit(name, retry, 1)
    client.await_lag(name, 0)


def test_the_retries_of_a_group_reach_it_when_it_has_become_orderly(client, name):
    client.send(name, b"failed")
    assert bodies(client.pop(name, name, invisible_ms=500, initMode=0)) == [b"failed"]
    client.group(name, consumeMessageOrderly=True)
    assert bodies(gather(1, lambda: client.pop(name, name, order="true"))) == [b"failed"]


def test_a_dead_letter_that_is_resent_reaches_a_grpc_group(first, client, name):
    dead = f"%DLQ%{name}"
    with messaging.Client(client.node["grpcAddress"]) as consumer:
        client.send(name, b"dead")
        client.commit(name, name, 0)
        (message,) = consumer.receive(name, name, "a").messages
        messaging.ok(consumer.dead_letter(name, message))
        e2e.await_that("the route", SOON, lambda: remoting.master(first.name_server(), dead))
        message_id = message.system_properties.message_id
        resent = delivery.command(first, "message", "resend", dead, message_id, "--group", name)
        assert resent.returncode == 0, resent.stderr
        (again,) = gather(1, lambda: consumer.receive(name, name, "a").messages)
        assert (again.body, again.topic.name) == (b"dead", name)
