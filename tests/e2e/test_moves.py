"""Where a group continues after a reset, in a topic that was created again, and in a queue without an offset."""

import contextlib
import itertools
import json
import time
from urllib.request import Request, urlopen

import pytest

import cluster as e2e
import configured
import delivery
import remoting
from delivery import SOON, Client, bodies

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("moves")]

DELETE_TOPIC, RESET, MOVED = 215, 222, 21
ONE_WAY, WITH_COMMIT = 2, 1
SEGMENT_BYTES = 2 << 20
SETTINGS = {"mappedFileSizeCommitLog": SEGMENT_BYTES, "maxMessageSize": 1 << 19}
NUMBERS = itertools.count()


@contextlib.contextmanager
def broker_name(name, first=None, **settings):
    shared = {"namesrvAddr": first.name_server()} if first else {}
    with configured.running_brokers(SETTINGS | {"brokerName": name} | shared | settings, count=1) as brokers:
        yield brokers


@pytest.fixture(scope="module")
def single():
    with broker_name("a") as brokers:
        yield brokers


@pytest.fixture
def client(single):
    with Client(single) as connected:
        yield connected


def fill(client, queues=1, name=None):
    """Returns the name of a new group, and of a topic with 30 messages in each queue."""
    name = name or f"case{next(NUMBERS)}"
    client.topic(name, queues)
    client.group(name)
    for queue_id in range(queues):
        client.send(name, *(b"%02d" % number for number in range(30)), queueId=queue_id)
    return name


def age(client):
    client.topic("filler")
    client.send("filler", *[bytes(SEGMENT_BYTES // 5)] * 11)


def pull(connection, name, offset, commit=0, queue_id=0):
    """Returns the offset to which the pull is redirected, or else its first body."""
    fields = {"queueOffset": offset, "maxMsgNums": 32, "subscription": "*", "commitOffset": commit}
    fields["sysFlag"] = delivery.WITH_EXPRESSION | (WITH_COMMIT if commit else 0)
    header, body = connection.call(remoting.PULL_MESSAGE, delivery.queue(name, name, queue_id) | fields)
    if header["code"] == MOVED:
        return int(header["extFields"]["nextBeginOffset"])
    return next((message.body for message in delivery.decode(body)), None)


def commit_as_consumer(client, name, offset):
    """Returns the committed offset afterwards."""
    fields = delivery.queue(name, name, 0) | {"commitOffset": offset}
    client.write(remoting.UPDATE_CONSUMER_OFFSET, fields, flag=ONE_WAY)
    return client.offset(name, name)


def reset(client, name, offset):
    client.ok(RESET, {"group": name, "topic": name, "queueId": 0, "offset": offset, "timestamp": -1})


def join_as_lite(client, name):
    consumer = {"groupName": name, "consumeType": "CONSUME_ACTIVELY", "messageModel": "CLUSTERING"}
    consumer["consumeFromWhere"] = "CONSUME_FROM_LAST_OFFSET"
    client.ok(remoting.HEART_BEAT, {}, json.dumps({"clientID": "lite", "consumerDataSet": [consumer]}).encode())


@pytest.mark.parametrize("is_known", [True, False], ids=["member", "before its heartbeat"])
def test_a_reset_holds_until_a_pull_follows_it(client, is_known):
    name = fill(client)
    client.commit(name, name, 30)
    if is_known:
        client.heartbeat(name, [name])
    reset(client, name, 10)
    assert [pull(client, name, 30, commit=30) for _ in range(3)] == [10] * 3
    assert commit_as_consumer(client, name, 30) == 10
    assert pull(client, name, 10, commit=10) == b"10"
    assert commit_as_consumer(client, name, 20) == 20
    assert pull(client, name, 20) == b"20"


def test_the_last_reset_counts_although_the_member_has_gone(single, client):
    name = fill(client)
    with Client(single) as stuck:
        join_as_lite(stuck, name)
        reset(client, name, 30)
        stuck.ok(35, {"clientID": "lite", "consumerGroup": name})
    reset(client, name, 10)
    assert (client.offset(name, name), pull(client, name, 10)) == (10, b"10")


def test_a_tool_can_commit_after_the_reset_of_a_stopped_group(client):
    name = fill(client)
    reset(client, name, 10)
    progress = {"commitOffset": 20, "isProgress": "true"}
    client.ok(remoting.UPDATE_CONSUMER_OFFSET, delivery.queue(name, name, 0) | progress)
    assert client.offset(name, name) == 10, "`raftmq consume` is no such tool"
    client.commit(name, name, 20)
    assert client.offset(name, name) == 10, "nor is a client in another language"
    client.commit_as_tool(name, name, 20)
    assert (client.offset(name, name), pull(client, name, 20)) == (20, b"20")


def test_a_pop_and_a_clone_end_a_reset(client):
    name = fill(client)
    client.heartbeat(name, [name])
    reset(client, name, 28)
    assert bodies(client.pop(name, name)) == [b"28", b"29"]
    assert pull(client, name, 30) is None
    reset(client, name, 5)
    client.group(f"{name}original")
    client.commit(f"{name}original", name, 7)
    client.ok(314, {"srcGroup": f"{name}original", "destGroup": name, "topic": name})
    assert (client.offset(name, name), pull(client, name, 7)) == (7, b"07")


def test_a_consumer_goes_to_the_beginning_of_a_topic_that_was_created_again(client):
    name = fill(client)
    client.commit(name, name, 20)
    client.ok(DELETE_TOPIC, {"topic": name})
    fill(client, name=name)
    age(client)
    assert commit_as_consumer(client, name, 20) == 0
    assert [pull(client, name, 20, commit=20), pull(client, name, 0)] == [0, b"00"]


@pytest.mark.parametrize(("choice", "outcome"), [(0, b"00"), (30, b"new"), (31, 30)])
def test_a_lite_pull_consumer_chooses_where_it_begins_but_skips_nothing_that_it_is_owed(client, choice, outcome):
    name = fill(client, queues=2)
    age(client)
    client.commit(name, name, 30)
    client.send(name, b"new", queueId=1)
    assert client.offset(name, name, 1) is None, "before its heartbeat"
    join_as_lite(client, name)
    assert client.offset(name, name, 1) is None
    assert pull(client, name, choice, queue_id=1) == outcome


def test_a_query_that_only_looks_moves_nobody(client):
    name = fill(client, queues=2)
    age(client)
    client.commit(name, name, 30)
    client.send(name, b"a", b"b", queueId=1)
    client.call(remoting.QUERY_CONSUMER_OFFSET, delivery.queue(name, name, 1) | {"setZeroIfNotFound": "false"})
    assert pull(client, name, 31, queue_id=1) == b"b"


def test_a_pop_goes_to_the_beginning_of_a_topic_that_was_created_again():
    with broker_name("a") as brokers, Client(brokers) as client:
        name = fill(client)
        client.commit(name, name, 20)
        client.ok(DELETE_TOPIC, {"topic": name})
        fill(client, name=name)
        age(client)
        assert len(client.pop(name, name)) == 30


def test_a_group_that_has_come_to_the_next_topic_is_owed_it_before_its_first_commit():
    with broker_name("a") as brokers, Client(brokers) as client:
        name = fill(client)
        client.commit(name, name, 20)
        client.ok(DELETE_TOPIC, {"topic": name})
        fill(client, name=name)
        age(client)
        assert pull(client, name, 0) == b"00"
        assert client.offset(name, name) == 0
        client.await_lag(name, 30)


def test_of_two_starts_that_are_seconds_apart_the_earlier_counts():
    with broker_name("a") as first, broker_name("b", first) as second, broker_name("c", first) as third:
        clients = [Client(brokers) for brokers in (first, second, third)]
        with clients[0] as late, clients[1] as early, clients[2] as here:
            for client in clients:
                client.topic("close")
                client.group("close")
            # A round asks the names in their order, so it hears of the later start first.
            early.commit("close", "close", 0)
            time.sleep(1)
            here.send("close", b"between")
            time.sleep(1)
            late.commit("close", "close", 0)
            age(here)
            here.await_lag("close", 1)


def test_an_earlier_start_counts_although_a_later_one_was_known():
    def begin(brokers):
        with Client(brokers) as there:
            there.topic("late")
            there.group("late")
            there.commit("late", "late", 0)

    with broker_name("added") as added, Client(added) as new, broker_name("early") as early:
        new.topic("late")
        begin(early)
        early.kill("n1")
        new.send("late", b"a")
        # Starts that are closer together count as one.
        time.sleep(11)
        with broker_name("later", added) as later:
            begin(later)
            new.send("late", b"b")
            age(new)
            e2e.await_that("the later start", 2 * SOON, lambda: new.progress("late"))
            assert bodies(new.pop("late", "late")) == [b"b"]
            early.settings["namesrvAddr"] = added.name_server()
            early.start()
            e2e.await_that("the move", 2 * SOON, lambda: new.offset("late", "late") == 0)


def test_a_group_does_not_leave_a_topic_while_a_consumer_without_heartbeats_waits():
    with broker_name("a") as brokers, Client(brokers) as client:
        name = fill(client)
        client.commit(name, name, 30)
        client.await_route(name)
        fields = {"queueOffset": 30, "maxMsgNums": 1, "sysFlag": 6, "subscription": "*", "suspendTimeoutMillis": 60_000}
        client.write(remoting.PULL_MESSAGE, delivery.queue(name, name, 0) | fields)
        e2e.await_that("the pull to wait", SOON, lambda: brokers.metric("n1", "raftmq_parked_pulls"))
        assert "still waits" in delivery.command(brokers, "group", "delete-offsets", name, name, "--yes").stderr


def test_a_group_leaves_a_topic_under_all_names_or_none():
    def leave(*words):
        done = delivery.command(first, "group", "delete-offsets", "billing", "Old", *words, "-o", "json")
        return json.loads(done.stdout) if done.returncode == 0 else done.stderr

    def topics(client):
        return {topic for topic, _ in client.progress("billing", allTopics="true")} - {"%RETRY%billing"}

    with broker_name("a", consoleWriteEnable="true") as first, Client(first) as here, broker_name("b", first) as second:
        with Client(second) as there:
            for client, topic in itertools.product((here, there), ("Old", "New")):
                client.topic(topic)
                client.group("billing")
                client.send(topic, b"unread")
                client.commit("billing", topic, 0)
            there.heartbeat("billing", ["Old", "New"])
            e2e.await_that("the refusal", SOON, lambda: "subscribes to Old" in leave())
            with Client(second) as deployed:
                deployed.heartbeat("billing", ["New"])
                assert "subscribes to Old" in leave("--yes")
        here.pop("billing", "Old", invisible_ms=100)
        e2e.await_that("the retry", SOON, lambda: "%RETRY%billing_Old" in topics(here))
        e2e.await_that("the name", 2 * SOON, lambda: here.ok(21107, {})[0].get("brokerNames"))
        second.kill("n1")
        e2e.await_that("the refusal", SOON, lambda: "nothing was deleted: broker name b is down" in leave())
        assert "nothing was deleted" in leave("--yes")
        second.start()
        shown = e2e.await_that("the name", SOON, lambda: isinstance(found := leave(), dict) and found)
        assert shown == {"group": "billing", "topic": "Old", "lag": 2, "brokers": ["a", "b"], "deleted": False}
        assert leave("--yes") == shown | {"deleted": True}
        with Client(second) as there:
            there.send("Old", b"for others")
            assert topics(here) == topics(there) == {"New"}
            console, token = f"http://{here.node['httpAddress']}/group/delete-offsets", "0" * 32
            form = f"group=billing&topic=New&token={token}".encode()
            with urlopen(Request(console, form, {"cookie": f"raftmq-console={token}"})) as page:
                assert b"has left the topic" in page.read()
            assert topics(here) == topics(there) == set()
        assert "has no offsets in topic Old" in leave("--yes")
