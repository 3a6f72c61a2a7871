"""Any member of any broker name takes any gRPC call, also during a failover, and the owner decides who may make it."""

import concurrent.futures
import contextlib
import gzip
import itertools
import json
import select
import signal
import socket
import threading
import time
import zlib

import pytest

import cluster as e2e
import configured
import imported
import messaging
import remoting
from configured import ROOT
from messaging import code, message, ok, seconds

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("grpc_relay")]

SEND, UPDATE_CONFIG, RELAYED_CALL = 10, 25, 0x5270
ENTRIES = ["leader", "follower", "other"]
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def groups():
    """Broker name "a" has three members. "b" has one, with the name server of both, and users of its own."""
    own_users = configured.SECURED | {"brokerName": "b"}
    with configured.running_brokers(own_users, imported.without_catalog, count=1) as other:
        settings = {"brokerName": "a", "namesrvAddr": other.name_server(), "recallMessageEnable": "true"}
        with configured.running_brokers(configured.SECURED | settings) as owner:
            yield owner, other


class Case:
    """A topic on "a" and a group of the same name, which no other test uses."""

    def __init__(self, groups, stack):
        self.owner, self.other = groups
        self.stack, self.name = stack, f"case{next(NUMBERS)}"
        self.owner.await_ready()
        self.create_topic("leader")
        self.await_route("other", "a")

    def node(self, entry):
        if entry == "other":
            return self.other.all_nodes["n1"]
        leader = self.owner.await_leader()
        return next(node for name, node in self.owner.all_nodes.items() if (name == leader) == (entry == "leader"))

    def client(self, entry, credentials=ROOT):
        return self.stack.enter_context(messaging.Client(self.node(entry)["grpcAddress"], credentials))

    def ask(self, *request):
        return remoting.ask(self.node("leader")["address"], *request, credentials=ROOT)

    def create_topic(self, entry):
        remoting.create_topic(self.node(entry)["address"], self.name, 4, ROOT, attributes="+message.type=MIXED")

    def await_route(self, entry, *names):
        client = self.client(entry)
        e2e.await_that(
            "the route", 30, lambda: {each.broker.name for each in client.route(self.name).message_queues} == set(names)
        )

    def consume_in_order(self, **more):
        group = {"groupName": self.name, "consumeMessageOrderly": True, **more}
        self.ask(remoting.CREATE_GROUP, {}, json.dumps(group).encode())

    def user(self, suffix, rights, source_ips=()):
        """Returns a user with these rights at "a", and with all at "b"."""
        name, everything = self.name + suffix, {"Topic:*": "Pub,Sub", "Group:*": "Sub"}
        remoting.create_user(self.node("other")["address"], name, "password", everything, credentials=ROOT)
        address = self.node("leader")["address"]
        user = remoting.create_user(address, name, "password", credentials=ROOT)
        remoting.grant(address, name, rights, source_ips=source_ips, credentials=ROOT)
        self.owner.await_all_equal()
        return user

    def receive(self, client, broker="a", **fields):
        return client.receive(self.name, self.name, broker, **fields)

    def gather(self, client, count, broker="a"):
        found = []
        while len(found) < count:
            found += ok(self.receive(client, broker, long_polling_timeout=seconds(25))).messages
        return found

    def park(self, client):
        poll = client.start_receive(self.name, self.name, "a", long_polling_timeout=seconds(60), timeout=70)
        self.await_parked(1)
        return poll

    def await_parked(self, count):
        e2e.await_that(
            f"{count} polls", 30, lambda: self.owner.metric(self.owner.await_leader(), "raftmq_parked_pulls") == count
        )

    def stored(self):
        """Returns all records at "a", as a remoting consumer gets them."""
        with remoting.Connection(self.node("leader")["address"], credentials=ROOT) as connection:
            return b"".join(remoting.pull(connection, self.name, queue, 0)[1] for queue in range(4))


@pytest.fixture
def case(groups):
    with contextlib.ExitStack() as stack:
        yield Case(groups, stack)


def bodies(messages):
    return [each.body for each in messages]


@pytest.mark.parametrize("entry", ENTRIES)
def test_every_call_needs_its_permissions_at_the_owner(case, entry):
    name, topic, group = case.name, f"Topic:{case.name}", f"Group:{case.name}"
    producer = case.client(entry, case.user("p", {topic: "Pub", group: "Sub"}))
    consumer = case.client(entry, case.user("c", {topic: "Sub", group: "Sub"}))
    without_group = case.client(entry, case.user("t", {topic: "Sub"}))

    def only(allowed, call):
        for client in {producer, consumer, without_group} - {allowed}:
            assert code(call(client)) == "UNAUTHORIZED"
        return ok(call(allowed))

    assert code(case.client(entry, case.user("g", {group: "Sub"})).route(name)) == "UNAUTHORIZED"
    ok(producer.route(name))
    ok(consumer.route(name))
    later = message(name, b"recalled", delivery_timestamp=messaging.from_now(600))
    batch = [message(name, b"plain"), message(name, b"half", message_type="TRANSACTION"), later]
    _, half, timer = only(producer, lambda client: client.send(*batch)).entries
    only(producer, lambda client: client.end_transaction(name, half, "COMMIT"))
    only(producer, lambda client: client.call("RecallMessage", topic=later.topic, recall_handle=timer.recall_handle))
    only(consumer, lambda client: client.assignment(name, name))
    first, second = only(consumer, case.receive).messages
    assert bodies([first, second]) == [b"plain", b"half"]
    changed = only(consumer, lambda client: client.change_invisible(name, first, 100))
    first.system_properties.receipt_handle = changed.receipt_handle
    only(consumer, lambda client: client.ack(name, first))
    only(consumer, lambda client: client.dead_letter(name, second))
    ok(consumer.dead_letter(name, second))
    assert bodies(case.client(entry).receive(name, f"%DLQ%{name}", "a").messages) == [b"half"]


def together(brokers, client, calls):
    """Returns the answers to calls that a follower reads all at once. Each is a method, a request and a user."""
    name = next(name for name in brokers.all_nodes if name != brokers.await_leader())
    brokers.signal([name], signal.SIGSTOP)
    try:
        started = []
        for method, request, client.credentials in calls:
            started.append(getattr(client.stub, method).future(request, messaging.TIMEOUT, client.metadata()))
        time.sleep(0.2)
    finally:
        brokers.signal([name], signal.SIGCONT)
    return [one.result() for one in started]


@pytest.mark.parametrize("owner", ["a", "b"])
def test_calls_that_are_relayed_together_each_get_their_own_answer(case, owner):
    client, stranger = case.client("follower"), ("nobody", "password")
    if owner == "b":
        case.name += "b"
        case.create_topic("other")
        case.await_route("follower", "b")
    else:
        stranger = case.user("", {f"Group:{case.name}": "Sub"})
    ok(client.route(case.name))

    sent = [message(case.name, bytes([number])) for number in range(70)]
    sent[3].topic.name, users = "missing", [ROOT] * 69 + [stranger]
    sends = [messaging.service.SendMessageRequest(messages=[one]) for one in sent]
    answers = together(case.owner, client, zip(["SendMessage"] * 70, sends, users, strict=True))
    assert [code(answers.pop()), code(answers.pop(3))] == ["UNAUTHORIZED", "TOPIC_NOT_FOUND"]
    del sent[69], sent[3]
    ids = [one.system_properties.message_id for one in sent]
    assert [ok(answer).entries[0].message_id for answer in answers] == ids

    client.credentials = ROOT
    received = case.gather(client, len(sent), owner)
    assert sorted(bodies(received)) == bodies(sent)
    entries = [messaging.receipt(one) for one in received]
    fields = entries[5]["receipt_handle"].split(" ")
    # A pop time at which the handle has long expired.
    entries[5]["receipt_handle"] = " ".join([fields[0], "1", *fields[2:]])
    names = {"group": messaging.named(case.name), "topic": messaging.named(case.name)}
    acks = [("AckMessage", messaging.service.AckMessageRequest(entries=[one], **names), ROOT) for one in entries]
    answers = together(case.owner, client, acks)
    assert [answer.entries[0].message_id for answer in answers] == [one["message_id"] for one in entries]
    assert {at: code(answer) for at, answer in enumerate(answers) if code(answer) != "OK"} == {
        5: "INVALID_RECEIPT_HANDLE"
    }


def from_elsewhere(address):
    """Returns an address whose first connection goes on to `address`, from 127.0.0.2."""
    listener = socket.create_server(("127.0.0.1", 0))

    def copy():
        far = socket.create_connection(remoting.split(address), 30, ("127.0.0.2", 0))
        with contextlib.suppress(OSError), far, listener, listener.accept()[0] as near:
            while (ready := select.select([near, far], [], [], 60)[0]) and (data := ready[0].recv(65536)):
                (far if ready[0] is near else near).sendall(data)

    threading.Thread(target=copy, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


def test_the_owner_sees_the_address_of_the_client(case):
    user = case.user("", {f"Topic:{case.name}": "Pub"}, ["127.0.0.2"])
    for entry in ENTRIES:
        assert code(case.client(entry, user).send(message(case.name))) == "UNAUTHORIZED"
        with messaging.Client(from_elsewhere(case.node(entry)["grpcAddress"]), user) as client:
            ok(client.send(message(case.name)))
    # Protobuf with the broker name and the address of a client.
    header = b"\x12\x01a\x1a\x0b127.0.0.2:1"
    for address in case.owner.addresses():
        with remoting.Connection(address, credentials=user) as connection:
            assert b"super user" in connection.call(RELAYED_CALL, {}, bytes([len(header)]) + header)[1]


def test_a_relayed_poll_outlasts_a_forwarded_request(case):
    def poll(client):
        began = time.monotonic()
        assert code(case.receive(client, long_polling_timeout=seconds(4.5))) == "MESSAGE_NOT_FOUND"
        return time.monotonic() - began

    with concurrent.futures.ThreadPoolExecutor() as pool:
        assert min(pool.map(poll, map(case.client, ENTRIES))) > 3


@pytest.mark.parametrize("entry", ENTRIES)
def test_a_dropped_poll_ends_at_the_owner(case, entry):
    client = case.client(entry)
    case.park(client).cancel()
    case.await_parked(0)
    ok(client.send(message(case.name)))
    assert case.gather(client, 1)[0].system_properties.delivery_attempt == 1


def test_a_repeated_attempt_gets_its_ordered_message_again(case):
    case.consume_in_order()
    client = case.client("follower")
    for number in range(12):
        ok(client.send(message(case.name, b"%d" % number, message_group=str(number))))
    answers = [ok(case.receive(client, batch_size=1, attempt_id="once")).messages[0] for _ in range(8)]
    assert {(each.body, each.system_properties.delivery_attempt) for each in answers} == {(answers[0].body, 1)}


def test_an_ordered_message_makes_way_after_its_last_attempt(case):
    case.consume_in_order(retryMaxTimes=0, retryQueueNums=0)
    client = case.client("other")
    ok(client.send(*(message(case.name, body, message_group="g") for body in (b"bad", b"good"))))
    ok(client.change_invisible(case.name, ok(case.receive(client, batch_size=1)).messages[0], 0))
    assert bodies(case.gather(client, 1)) == [b"good"]
    assert bodies(client.receive("reader", f"%DLQ%{case.name}", "a").messages) == [b"bad"]


def test_messages_pass_between_the_protocols(case):
    client = case.client("other")
    stored = {"TAGS": "t", "KEYS": "k l", "UNIQ_KEY": "ID", "__SHARDINGKEY": "g", "TRACE_CONTEXT": "c", "größe": "9"}
    pieces = [f"{name}\x01{value}\x02" for name, value in stored.items()]
    fields = {"tag": "t", "keys": ["k", "l"], "message_id": "ID", "message_group": "g", "trace_context": "c"}
    body = b"text" * 100
    ok(client.send(message(case.name, gzip.compress(body), {"größe": "9"}, body_encoding="GZIP", **fields)))
    records = case.stored()
    assert all(piece in records for piece in [body, *map(str.encode, pieces)])
    case.ask(SEND, remoting.send_fields(case.name, "".join(pieces), sysFlag=1), zlib.compress(body))
    for each in case.gather(client, 2):
        assert (each.body, dict(each.user_properties)) == (body, {"größe": "9"})
        assert {name: getattr(each.system_properties, name) for name in fields} == fields


def test_bodies_that_expand_beyond_one_answer_all_arrive(case):
    sent = [b"1" * (3 << 20), b"2" * (3 << 20), b"3"]
    for body in sent:
        case.ask(SEND, remoting.send_fields(case.name, "", sysFlag=1), zlib.compress(body))
    client = case.client("follower")
    received = case.gather(client, 2) + case.gather(client, 1)
    assert sorted(map(zlib.crc32, bodies(received))) == sorted(map(zlib.crc32, sent))
    assert {each.system_properties.delivery_attempt for each in received} == {1}


def test_one_quota_counts_the_batches_of_all_entries(case):
    for address in case.owner.addresses():
        remoting.ask(address, UPDATE_CONFIG, body=f"quotaSendMessagesPerTopic={case.name}=1".encode(), credentials=ROOT)
    ok(case.client("other").send(*(message(case.name) for _ in range(100))))
    for entry in ENTRIES:
        client = case.client(entry)
        assert any(code(client.send(message(case.name))) == "TOO_MANY_REQUESTS" for _ in range(20))


@pytest.mark.parametrize(("entry", "is_killed"), [("follower", True), ("other", True), ("follower", False)])
def test_polls_receipts_and_transactions_survive_the_leader(case, entry, is_killed):
    case.consume_in_order()
    client = case.client(entry)
    ok(client.send(message(case.name, b"first", message_group="g")))
    (half,) = ok(client.send(message(case.name, b"second", message_group="g", message_type="TRANSACTION"))).entries
    (first,) = case.gather(client, 1)
    poll = case.park(client)
    leader = case.owner.await_leader()
    if is_killed:
        case.owner.kill(leader)
        case.stack.callback(case.owner.restart, leader)
    else:
        case.owner.signal([leader], signal.SIGSTOP)
        case.stack.callback(case.owner.signal, [leader], signal.SIGCONT)
    ok(client.end_transaction(case.name, half, "COMMIT"))
    ok(client.ack(case.name, first))
    assert bodies(ok(messaging.Received(poll)).messages) == [b"second"]


def test_a_message_group_stays_with_its_broker_name(case):
    case.create_topic("other")
    keys = {str(number).encode() for number in range(8)}
    for entry in ENTRIES:
        case.await_route(entry, "a", "b")
        client = case.client(entry)
        for key in keys:
            ok(client.send(message(case.name, key, message_group=key.decode())))
    at_a, at_b = (ok(case.receive(client, name)).messages for name in "ab")
    assert sorted(bodies(at_a + at_b)) == sorted([*keys] * 3)
    assert set(bodies(at_a)).isdisjoint(bodies(at_b))
    acked = ok(client.ack(case.name, *at_b, *at_a)).entries
    assert [each.message_id for each in acked] == [each.system_properties.message_id for each in at_b + at_a]

    def listed():
        return remoting.ask(case.other.name_server(), remoting.GET_ROUTE, {"topic": case.name}, credentials=ROOT)[1]

    case.owner.kill(*case.owner.all_nodes)
    e2e.await_that("the name server to drop a", 30, lambda: b'"a"' not in listed())
    # Longer than the entry keeps a route.
    time.sleep(1.1)
    ok(client.route(case.name))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        held = pool.submit(client.send, message(case.name, b"held", message_group=at_a[0].body.decode()))
        for _ in range(8):
            ok(client.send(message(case.name, b"anywhere")))
        case.owner.start()
        ok(held.result())
    assert bodies(case.gather(client, 1)) == [b"held"]


def test_without_a_name_server_only_messages_without_a_group_are_taken():
    with configured.running_brokers({"namesrvAddr": f"127.0.0.1:{configured.free_ports(1)[0]}"}, count=1) as brokers:
        node = brokers.all_nodes["n1"]
        remoting.create_topic(node["address"], "topic", 4, attributes="+message.type=MIXED")
        with messaging.Client(node["grpcAddress"]) as client:
            ok(client.send(message("topic")))
            assert "no name server" in client.send(message("topic", message_group="g")).status.message
