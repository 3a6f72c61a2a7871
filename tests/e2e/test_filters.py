"""A consumer gets what its filter selects and nothing else, also from a broker that has had no heartbeat of it."""

import json
import re
import signal

import pytest

import cluster as e2e
import remoting

pytestmark = [pytest.mark.e2e, pytest.mark.broker_settings(enablePropertyFilter="true")]

SEND, PULL, HEARTBEAT, DELETE_GROUP = 10, 11, 34, 207
NOT_AVAILABLE, NO_SUBSCRIPTION, NOT_LATEST = 14, 24, 25
SUSPEND, WITH_EXPRESSION = 2, 4
FILTERS = {
    "tag": {"expressionType": "TAG", "subString": "A", "codeSet": [ord("A")]},
    "selector": {"expressionType": "SQL92", "subString": "region = 'A'"},
}


def connect(brokers, name):
    return remoting.Connection(brokers.all_nodes[name]["address"], timeout=20)


@pytest.fixture
def leader(brokers):
    """The name of the leader, which has the messages A, B and A."""
    name = brokers.await_leader()
    remoting.create_topic(brokers.all_nodes[name]["address"], "T", 1)
    producer = connect(brokers, name)
    for mark in "ABA":
        fields = remoting.send_fields("T", f"TAGS\1{mark}\2region\1{mark}\2")
        assert producer.call(SEND, fields, f"<<{mark}>>".encode())[0]["code"] == 0
    brokers.await_all_equal()
    return name


def subscribe(connection, subscription, version=5, code=0):
    consumer = {"groupName": "g", "subscriptionDataSet": [{"topic": "T", "subVersion": version, **subscription}]}
    beat = json.dumps({"clientID": "c", "consumerDataSet": [consumer]}).encode()
    assert connection.call(HEARTBEAT, {}, beat)[0]["code"] == code


def go_fields(**other):
    """Go 2.1.2 names no version, and says TAG whatever its filter is."""
    queue = {"consumerGroup": "g", "topic": "T", "queueId": 0, "queueOffset": 0}
    return {**queue, "maxMsgNums": 32, "sysFlag": 0, "subVersion": 0, "expressionType": "TAG", **other}


def pull(connection, **other):
    connection.socket.sendall(remoting.encode(PULL, go_fields(**other), language="GO"))
    header, body = next(frame for frame in iter(connection.read, None) if frame[0]["flag"] & 1)
    return header["code"], b"".join(re.findall(rb"<<(.)>>", body))


@pytest.mark.parametrize("kind", FILTERS)
def test_the_filter_outlives_the_broker_that_heard_it(brokers, leader, kind):
    subscribe(connect(brokers, leader), FILTERS[kind])
    brokers.kill(leader)
    assert pull(connect(brokers, brokers.await_leader(besides=[leader]))) == (0, b"AA")
    brokers.restart(leader)
    brokers.await_ready()
    assert pull(connect(brokers, leader)) == (0, b"AA")


def test_a_follower_passes_on_a_changed_filter(brokers, leader):
    first, second = (connect(brokers, name) for name in brokers.all_nodes if name != leader)
    subscribe(first, FILTERS["selector"])
    assert pull(connect(brokers, leader)) == (0, b"AA")
    subscribe(second, {"subString": "B", "codeSet": [ord("B")]}, version=1)
    first.socket.close()

    def served():
        # While the leader knows of members with both filters, it cannot tell which is the stranger's.
        answer = pull(connect(brokers, leader))
        return answer[0] != NO_SUBSCRIPTION and answer

    assert e2e.await_that("a pull to be served", 10, served) == (0, b"B")
    assert connect(brokers, leader).call(DELETE_GROUP, {"groupName": "g"})[0]["code"] == 0
    assert pull(connect(brokers, leader)) == (NO_SUBSCRIPTION, b"")


def test_a_consumer_does_not_join_while_its_new_filter_cannot_be_stored(brokers, leader):
    subscribe(connect(brokers, leader), FILTERS["selector"])
    brokers.await_all_equal()
    survivor, other = (name for name in brokers.all_nodes if name != leader)
    brokers.kill(leader, other)
    consumer = connect(brokers, survivor)
    subscribe(consumer, FILTERS["tag"], version=6, code=NOT_LATEST)
    subscribe(consumer, FILTERS["selector"], version=6)
    assert pull(consumer) == (0, b"AA")


def test_nothing_is_served_on_trust(brokers, leader):
    address, consumer = brokers.all_nodes[leader]["address"], connect(brokers, leader)
    remoting.create_group(address, "g")
    remoting.commit_offset(address, "g", "T", 0, 0)
    assert pull(consumer) == (NO_SUBSCRIPTION, b"")
    subscribe(consumer, FILTERS["selector"])
    # The filter of an unknown version may be another one, so the message B is not passed.
    assert pull(consumer, subVersion=6) == (0, b"A")
    assert pull(consumer, subVersion=6, queueOffset=1) == (NOT_LATEST, b"")
    assert pull(consumer, sysFlag=WITH_EXPRESSION, subscription="region = 'A'") == (0, b"AA")
    assert pull(consumer, sysFlag=WITH_EXPRESSION, subscription="region = 'B'") == (NO_SUBSCRIPTION, b"")
    many = "||".join(["A", *(f"t{number}" for number in range(600))])
    assert pull(consumer, sysFlag=WITH_EXPRESSION, subscription=many) == (0, b"AA")


def test_a_stopping_broker_leaves_no_pull_of_a_go_consumer_unanswered(brokers, leader):
    consumer = connect(brokers, leader)
    fields = go_fields(queueOffset=3, sysFlag=SUSPEND | WITH_EXPRESSION, subscription="*", suspendTimeoutMillis=20000)
    frame = remoting.encode(PULL, fields, language="GO")
    consumer.socket.sendall(frame)
    e2e.await_that("the pull to wait", 20, lambda: brokers.metric(leader, "raftmq_parked_pulls") == 1)
    brokers.signal([leader], signal.SIGTERM)
    # Like the client, pull again at once after anything but an error. `read` raises if the connection ends instead.
    while consumer.read()[0]["code"] != NOT_AVAILABLE:
        consumer.socket.sendall(frame)
    assert brokers.processes.pop(leader).wait(30) == 0
