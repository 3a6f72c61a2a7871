"""Quotas slow clients down and lose nothing, and strangers cannot lock out users."""

import contextlib
import itertools
import re
import resource
import select
import socket
import struct

import pytest

import cluster as e2e
import configured
import remoting
from configured import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("quotas")]

SEND, PULL, UPDATE_CONFIG, PUT_KV, POP = 10, 11, 25, 100, 200050
BUSY, FLOW_CONTROL = 2, 215
ONE_WAY, SUSPEND, WITH_EXPRESSION = 2, 2, 4
RIGHTS = {"Topic:*": "Pub,Sub", "Group:*": "Sub"}
NUMBERS = itertools.count()


def from_elsewhere(address):
    return socket.create_connection(remoting.split(address), 30, ("127.0.0.2", 0))


class Case:
    """A topic and a user of the same name, which no other test uses."""

    def __init__(self, brokers, stack):
        self.brokers, self.stack, self.name = brokers, stack, f"case{next(NUMBERS)}"
        self.leader = brokers.await_leader()
        self.follower = next(name for name in brokers.all_nodes if name != self.leader)
        self.address = brokers.all_nodes[self.leader]["address"]
        remoting.create_topic(self.address, self.name, 1, credentials=ROOT)
        self.user = remoting.create_user(self.address, self.name, "password", RIGHTS, credentials=ROOT)
        e2e.await_that("the user at the follower", 30, self.is_known)

    def is_known(self):
        with self.connect(self.follower) as connection:
            return self.pull(connection, 0, wait_ms=0)[0] != remoting.NO_PERMISSION

    def connect(self, node=None, user=None):
        address = self.brokers.all_nodes[node or self.leader]["address"]
        return self.stack.enter_context(remoting.Connection(address, 30, credentials=user or self.user))

    def stranger(self):
        return self.stack.enter_context(from_elsewhere(self.address))

    def limit(self, key, limit, name=None):
        for node in self.brokers.addresses():
            remoting.ask(node, UPDATE_CONFIG, body=f"{key}={name or self.name}={limit}".encode(), credentials=ROOT)

    def send(self, connection, body=b"m", topic=None):
        return connection.call(SEND, remoting.send_fields(topic or self.name, ""), body)[0]

    def pull(self, connection, offset, wait_ms=20000):
        fields = {"queueOffset": offset, "sysFlag": SUSPEND | WITH_EXPRESSION, "suspendTimeoutMillis": wait_ms}
        return self.receive(connection, PULL, {**fields, "subscription": "*"})

    def pop(self, connection, _offset):
        return self.receive(connection, POP, {"invisibleTime": 600000, "pollTime": 20000})

    def receive(self, connection, code, fields):
        queue = {"consumerGroup": "g", "topic": self.name, "queueId": 0, "maxMsgNums": 32}
        header, body = connection.call(code, queue | fields)
        return header["code"], [int(number) for number in re.findall(rb"<<(\d+)>>", body)]

    def stored(self):
        return remoting.queue_bounds(self.address, self.name, 0, credentials=ROOT)[1]

    def exceeded(self, key, result, node=None):
        series = f'raftmq_quota_exceeded_total{{quota="{key}",result="{result}"}}'
        return dict(self.brokers.metrics(node or self.leader)).get(series, 0)


@pytest.fixture(scope="module")
def secured():
    # Each broker counts for itself, so a busy machine must not cause an election.
    calm = {"raftElectionTimeoutMinMs": 1500, "raftElectionTimeoutMaxMs": 2000}
    with configured.running_brokers(configured.SECURED | calm) as brokers:
        yield brokers


@pytest.fixture
def case(secured):
    with contextlib.ExitStack() as stack:
        yield Case(secured, stack)


def batch(count):
    """Encodes messages of one byte: size, magic, checksum, flag, the body with its length, no properties."""
    return struct.pack(">5IcH", 23, 0, 0, 0, 1, b"m", 0) * count


@pytest.mark.parametrize("unit", ["Messages", "Bytes"])
@pytest.mark.parametrize("scope", ["User", "Topic"])
def test_a_send_over_a_quota_is_refused_until_the_quota_is_raised(case, unit, scope):
    key, producer = f"quotaSend{unit}Per{scope}", case.connect()
    case.limit(key, 1)
    # This uses up the quota of many minutes.
    assert producer.call(SEND, remoting.send_fields(case.name, "", batch="true"), batch(600))[0]["code"] == 0
    for connection in (producer, case.connect(case.follower)):
        refusal = case.send(connection)
        assert (refusal["code"], refusal["remark"]) == (BUSY, f"[QUOTA]flow control: {case.name} has reached {key}=1")
    assert (case.stored(), case.exceeded(key, "refused")) == (600, 2)
    assert case.send(case.connect(user=ROOT))["code"] == (BUSY if scope == "Topic" else 0)
    assert case.send(producer, topic="other")["code"] == (BUSY if scope == "User" else 0)
    returned = remoting.send_fields("%RETRY%g", "", reconsumeTimes=1)
    assert case.connect().call(SEND, returned, b"m")[0]["code"] == 0
    case.limit(key, "unlimited")
    assert case.send(producer)["code"] == 0


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_one_way_sends_are_slowed_down_and_all_stored(case, role):
    key, node = "quotaSendMessagesPerUser", getattr(case, role)
    case.limit(key, 10)
    producer, sent = case.connect(node), []

    def is_slowed_down():
        for _ in range(12):
            producer.write(SEND, remoting.send_fields(case.name, ""), b"m", flag=ONE_WAY)
        sent.append(12)
        e2e.await_that("all messages", 30, lambda: case.stored() == sum(sent))
        return case.exceeded(key, "delayed", node)

    e2e.await_that("a pause", 30, is_slowed_down)


@pytest.mark.parametrize(("receive", "scope"), [(Case.pull, "User"), (Case.pop, "Topic")])
def test_a_consumer_waits_for_its_turn_and_gets_every_message(case, receive, scope):
    key, client, received = f"quotaReceiveMessagesPer{scope}", case.connect(), []
    case.limit(key, 1)

    def has_waited():
        number = len(received)
        for later in (0, 1):
            assert case.send(client, b"<<%d>>" % (number + later))["code"] == 0
        received.extend(receive(case, client, number + later) for later in (0, 1))
        return case.exceeded(key, "delayed")

    e2e.await_that("a delay", 30, has_waited)
    assert received == [(0, [number]) for number in range(len(received))]


@pytest.mark.parametrize(("receive", "scope"), [(Case.pull, "Topic"), (Case.pop, "User")])
def test_a_consumer_whose_turn_is_far_off_is_refused_and_skips_nothing(case, receive, scope):
    key, client = f"quotaReceiveBytesPer{scope}", case.connect()
    for number in range(3):
        assert case.send(client, b"<<%d>>" % number + bytes(1000))["code"] == 0
    case.limit(key, 1)
    assert receive(case, client, 0) == (0, [0])
    assert receive(case, client, 1) == (FLOW_CONTROL, [])
    case.limit(key, "unlimited")
    assert receive(case, client, 1) == (0, [1, 2])


def test_a_user_gets_another_connection_when_one_closes(case):
    first, second = case.connect(), case.connect()
    assert case.send(first)["code"] == 0
    case.limit("quotaConnectionsPerUser", 1)
    refusal = case.send(second)
    assert refusal["code"] == BUSY and "quotaConnectionsPerUser=1" in refusal["remark"]
    assert case.send(first)["code"] == 0
    second.write(SEND, remoting.send_fields(case.name, ""), b"m", flag=ONE_WAY)
    e2e.await_that("the one-way send", 30, lambda: case.stored() == 3)
    first.close()
    e2e.await_that("the second connection", 30, lambda: case.send(second)["code"] == 0)


def test_a_go_consumer_that_was_refused_its_offset_does_not_jump_to_the_end(case):
    first, consumer = case.connect(), case.connect()
    case.limit("quotaConnectionsPerUser", 1)
    assert case.send(first)["code"] == 0

    def ask(code):
        consumer.write(code, {"consumerGroup": "g", "topic": case.name, "queueId": 0}, language="GO")
        return consumer.answer()[0]["code"]

    assert ask(remoting.QUERY_CONSUMER_OFFSET) == BUSY
    case.limit("quotaConnectionsPerUser", 2)
    assert ask(remoting.GET_MAX_OFFSET) == BUSY
    assert ask(remoting.QUERY_CONSUMER_OFFSET) != BUSY


def test_at_the_quota_of_an_address_strangers_give_way_and_users_stay(case):
    case.limit("quotaConnectionsPerAddress", 1, "127.0.0.2")
    stranger, user = case.stranger(), case.connect()
    user.close()
    user.socket = case.stranger()
    assert case.send(user)["code"] == 0
    assert stranger.recv(1) == b""
    assert case.stranger().recv(1) == b""
    assert case.send(user)["code"] == 0
    assert case.exceeded("quotaConnectionsPerAddress", "refused") == 1


def test_a_wrong_limit_is_refused(case):
    with pytest.raises(remoting.Failed, match="quotaSendBytesPerUser.* must be 'LIMIT;NAME=LIMIT"):
        case.limit("quotaSendBytesPerUser", "10MB")


@pytest.fixture(scope="module")
def small_broker():
    """One broker with the smallest memory budget, and room for fewer than 400 connections."""
    with configured.running_brokers(configured.SECURED | {"memoryBudgetBytes": 64 << 20}, count=1) as brokers:
        resource.prlimit(brokers.processes["n1"].pid, resource.RLIMIT_NOFILE, (512, 512))
        remoting.create_topic(brokers.addresses()[0], "T", 1, credentials=ROOT)
        yield brokers


@pytest.mark.parametrize("port", ["broker", "name server"])
@pytest.mark.parametrize("scarce", ["connections", "memory"])
def test_strangers_lock_out_neither_silent_nor_new_clients(small_broker, port, scarce):
    address, code, fields = {
        "broker": (small_broker.addresses()[0], SEND, remoting.send_fields("T", "")),
        "name server": (small_broker.name_server(), PUT_KV, {"namespace": "n", "key": "k", "value": "v"}),
    }[port]
    with contextlib.ExitStack() as stack:
        silent = stack.enter_context(remoting.Connection(address, 30, credentials=ROOT))
        strangers = []
        for _ in range(500 if scarce == "connections" else 40):
            strangers.append(stack.enter_context(from_elsewhere(address)))
            if scarce == "memory":
                strangers[-1].sendall(remoting.encode(code, fields, bytes(1 << 20))[:1000])
        new = stack.enter_context(remoting.Connection(address, 30, credentials=ROOT))
        for client in (new, silent):
            assert client.call(code, fields, bytes(4 << 20))[0]["code"] == 0
        assert any(stranger.recv(1) == b"" for stranger in select.select(strangers, [], [], 30)[0])
