"""gRPC calls that meet a paused quorum, a replaced leader, a quota, a slow consumer or a lost master."""

import concurrent.futures
import contextlib
import itertools
import json
import os
import signal

import pytest

import cluster as e2e
import configured
import messaging
import remoting
from messaging import code, message, named, ok, seconds
from test_folders import Group

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("grpc_faults")]

UPDATE_CONFIG = 25
NUMBERS = itertools.count()
# The types of topics, and the fields of their messages.
KINDS = {"NORMAL": {}, "FIFO": {"message_group": "g"}, "LITE": {"lite_topic": "l"}}
# A leader goes on for a few seconds without its followers.
SETTINGS = {"raftElectionTimeoutMinMs": 3000, "raftElectionTimeoutMaxMs": 4000, "defaultInvisibleTimeMills": 5000}


@pytest.fixture(scope="module")
def trio():
    with configured.running_brokers(SETTINGS) as brokers:
        yield brokers


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


class Case:
    """A topic with one queue and a group of the same name, which no other test uses."""

    def __init__(self, brokers, stack, kind="NORMAL", besides=()):
        self.brokers, self.stack, self.kind, self.name = brokers, stack, kind, f"case{next(NUMBERS)}"
        self.leader = brokers.await_leader(besides)
        self.followers = [name for name in brokers.all_nodes if name != self.leader]
        self.address = brokers.all_nodes[self.leader]["address"]
        remoting.create_topic(self.address, self.name, 1, attributes=f"+message.type={kind}")
        attributes = {"+lite.bind.topic": self.name} if kind == "LITE" else {}
        group = {"groupName": self.name, "consumeMessageOrderly": kind != "NORMAL", "attributes": attributes}
        remoting.ask(self.address, remoting.CREATE_GROUP, body=json.dumps(group).encode())

    def connect(self, node):
        client = self.stack.enter_context(messaging.Client(self.brokers.all_nodes[node]["grpcAddress"]))
        e2e.await_that("the route", 30, lambda: code(client.route(self.name)) == "OK")
        if self.kind == "LITE":
            both = {"topic": named(self.name), "group": named(self.name)}
            ok(client.call("SyncLiteSubscription", action="PARTIAL_ADD", lite_topic_set=["l"], **both))
        return client

    def send(self, client, *bodies):
        return client.send(*(message(self.name, body, **KINDS[self.kind]) for body in bodies))

    def poll(self, client, wait=25, **fields):
        return client.start_receive(self.name, self.name, "E2eBroker", long_polling_timeout=seconds(wait), **fields)

    def take(self, client, **fields):
        (received,) = ok(messaging.Received(self.poll(client, batch_size=1, **fields))).messages
        return received

    def metric(self, series):
        return dict(self.brokers.metrics(self.leader)).get(series, 0)

    @contextlib.contextmanager
    def paused(self, *names):
        self.brokers.signal(names, signal.SIGSTOP)
        try:
            # On a busy machine, threads go on for a while after the signal.
            for name in names:
                os.waitid(os.P_PID, self.brokers.processes[name].pid, os.WSTOPPED)
            yield
        finally:
            self.brokers.signal(names, signal.SIGCONT)


def delivery(received):
    return received.body, received.system_properties.delivery_attempt


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("disconnects", [False, True])
def test_a_dropped_poll_gives_back_what_it_was_taking(trio, stack, kind, disconnects):
    case = Case(trio, stack, kind)
    client, other = case.connect(case.leader), case.connect(case.followers[0])
    ok(case.send(client, b"first", b"second", b"third"))
    ok(client.ack(case.name, case.take(client)))

    def held(holder):
        return case.metric(f'raftmq_memory_held_bytes{{holder="{holder}"}}')

    e2e.await_that("earlier calls to end", 30, lambda: held("received") == held("answers") == 0)
    popped, entries = case.metric("raftmq_pops_total"), case.metric("raftmq_raft_last_index")
    with case.paused(*case.followers):
        poll = case.poll(client, invisible_duration=seconds(3600))
        e2e.await_that("the messages to be read", 30, lambda: held("answers") > 0)
        e2e.await_that("their take to be logged", 30, lambda: case.metric("raftmq_raft_last_index") > entries)
        if disconnects:
            client.close()
        else:
            poll.cancel()
        e2e.await_that("the call to be dropped", 30, lambda: held("received") == 0)
    for body in (b"second", b"third"):
        received = case.take(other)
        assert delivery(received) == (body, 1)
        ok(other.ack(case.name, received))
    assert case.metric("raftmq_pops_total") == popped + 2, "what no consumer got is not counted"


def test_a_receive_quota_delays_and_then_refuses_at_every_member(trio, stack):
    case = Case(trio, stack)
    near, far = case.connect(case.leader), case.connect(case.followers[0])

    def limit(value):
        remoting.ask(case.address, UPDATE_CONFIG, body=f"quotaReceiveBytesPerTopic={case.name}={value}".encode())

    bodies = [b"1" * 3000, b"2" * 200_000, b"3"]
    ok(case.send(near, *bodies))
    limit(1000)
    assert [case.take(client).body for client in (near, far)] == bodies[:2]
    assert any("delayed" in series and count for series, count in trio.metrics(case.leader) if "quota" in series)
    for client in (near, far):
        # Like the SDK for Rust, it leaves no time between the end of the poll and its deadline.
        refused = messaging.Received(case.poll(client, wait=3, timeout=3))
        assert code(refused) == "TOO_MANY_REQUESTS"
        assert "quotaReceiveBytesPerTopic" in refused.status.message
    limit("unlimited")
    assert delivery(case.take(far)) == (b"3", 1)


@pytest.mark.parametrize("kind", ["FIFO", "LITE"])
def test_an_ordered_message_is_renewed_while_its_consumer_stays(trio, stack, kind):
    case = Case(trio, stack, kind)
    slow, other = (case.connect(name) for name in case.followers)
    ok(case.send(slow, b"first", b"second", b"third"))

    def push():
        received = case.take(slow, auto_renew=True)
        ok(slow.call("Heartbeat", group=named(case.name)))
        return received

    first = push()
    # More than twice the invisible time.
    assert code(messaging.Received(case.poll(other, wait=11))) == "MESSAGE_NOT_FOUND"
    ok(slow.ack(case.name, first))
    renewals = case.metric("raftmq_grpc_renewals_total")
    assert delivery(push()) == (b"second", 1)
    e2e.await_that("a renewal", 30, lambda: case.metric("raftmq_grpc_renewals_total") > renewals)
    slow.close()
    assert delivery(case.take(other)) == (b"second", 2)


def test_a_leader_without_a_quorum_does_not_say_that_something_is_missing(trio, stack):
    case = Case(trio, stack)
    client = case.connect(case.leader)
    both = {"group": named(case.name), "topic": named(case.name)}
    expired = {"receipt_handle": "0 1 1 0 0 E2eBroker 0 0 0"}
    calls = [
        lambda: client.receive(case.name, "missing", "E2eBroker", timeout=3),
        lambda: client.call("AckMessage", 3, entries=[expired], **both),
        lambda: client.call("ChangeInvisibleDuration", 3, **expired, **both),
    ]
    assert [code(call()) for call in calls] == ["TOPIC_NOT_FOUND", *["INVALID_RECEIPT_HANDLE"] * 2]
    with case.paused(*case.followers), concurrent.futures.ThreadPoolExecutor() as pool:
        for answer in pool.map(lambda call: call(), calls):
            assert code(answer) == "INTERNAL_SERVER_ERROR"
            assert "no quorum" in answer.status.message


def test_a_replaced_leader_passes_on_calls_for_a_topic_that_it_has_missed(trio, stack):
    old = Case(trio, stack)
    stale = old.connect(old.leader)
    with old.paused(old.leader):
        new = Case(trio, stack, besides=[old.leader])
        client = new.connect(new.leader)
        ok(new.send(client, b"first", b"second"))
        request = messaging.service.AckMessageRequest(
            group=named(new.name), topic=named(new.name), entries=[messaging.receipt(new.take(client))]
        )
        ack, poll = stale.stub.AckMessage.future(request, 30, stale.metadata()), new.poll(stale)
    ok(ack.result())
    assert [delivery(each) for each in ok(messaging.Received(poll)).messages] == [(b"second", 1)]


def test_a_slave_passes_calls_to_its_master_and_says_when_that_is_away(tmp_path, stack):
    brokers = Group(tmp_path / "brokers", "master-slave")
    brokers.edits["n1"] = {"totalReplicas": 3, "inSyncReplicas": 2}
    stack.callback(brokers.stop)
    brokers.start()
    case = Case(brokers, stack)
    master, slave = case.connect("n1"), case.connect("n2")
    ok(slave.consumer(case.name, case.name))
    ok(case.send(slave, b"first"))
    first = case.take(slave)
    with case.paused("n2", "n3"):
        assert code(case.send(master, b"unconfirmed")) == "SLAVE_PERSISTENCE_TIMEOUT"
    assert delivery(case.take(slave)) == (b"unconfirmed", 1)
    brokers.await_all_equal()
    brokers.kill("n1")
    refused = messaging.Received(case.poll(slave, timeout=3))
    assert "until the master returns" in refused.status.message
    refused = slave.call("SendMessage", 3, messages=[message(case.name, b"refused")])
    assert "until the master returns" in refused.status.message
    ok(slave.route(case.name))
    poll = case.poll(slave)
    brokers.restart("n1")
    ok(slave.ack(case.name, first))
    e2e.await_that("a send", 30, lambda: code(case.send(slave, b"last")) == "OK")
    assert [delivery(each) for each in ok(messaging.Received(poll)).messages] == [(b"last", 1)]
