"""A message that is sent again with its DEDUP_KEY is stored once, and no other message is dropped. The simulation has
most of the failovers."""

import concurrent.futures
import itertools
import json
import re
import signal
import struct
import subprocess
import time
import uuid

import pytest

import cluster as e2e
import configured
import messaging
import remoting

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("dedup")]

SEND_BACK, END_TRANSACTION, RECALL, DELETE_TOPIC = 36, 37, 370, 215
MESSAGE_ILLEGAL, COMMIT, ROLLBACK, QUEUES = 13, 8, 12, 2
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def group():
    settings = {"recallMessageEnable": "true", "messageDelayLevel": "1s 1s 1s 1s"}
    with configured.running_brokers(settings, configured.share_name_server) as running:
        yield running


def encoded(properties):
    return "".join(f"{name}\x01{value}\x02" for name, value in {"UNIQ_KEY": uuid.uuid4().hex, **properties}.items())


class Topic:
    def __init__(self, group):
        self.group, self.name = group, f"dedup{next(NUMBERS)}"
        self.create()

    def create(self, window=600):
        attributes = f"+message.type=MIXED,+dedup.window={window}"
        remoting.create_topic(self.node()["address"], self.name, QUEUES, attributes=attributes)

    def node(self, leads=True):
        leader = self.group.await_leader()
        return next(node for name, node in self.group.all_nodes.items() if (name == leader) == leads)

    def call(self, code, fields, body=b"", leads=True):
        with remoting.Connection(self.node(leads)["address"]) as connection:
            return connection.call(code, fields, body)[0]

    def try_send(self, key, body=b"pay", queue=0, leads=True, **properties):
        fields = remoting.send_fields(self.name, encoded({"DEDUP_KEY": key, **properties}), queueId=queue)
        return self.call(remoting.SEND_MESSAGE, fields, body, leads)

    def send(self, *arguments, **more):
        answer = self.try_send(*arguments, **more)
        assert answer["code"] == 0, answer
        return answer["extFields"]

    def send_batch(self, *keys, **more):
        body = b""
        for key in keys:
            properties = encoded({"DEDUP_KEY": key, **more}).encode()
            item = struct.pack(">iiii", 0, 0, 0, 3) + b"pay" + struct.pack(">h", len(properties)) + properties
            body += struct.pack(">i", 4 + len(item)) + item
        return self.call(remoting.SEND_MESSAGE, remoting.send_fields(self.name, "", batch="true"), body)

    def end(self, half, outcome):
        fields = {"producerGroup": "p", "tranStateTableOffset": half["queueOffset"], "commitOrRollback": outcome}
        fields |= {"commitLogOffset": remoting.read_id(half["msgId"])[1], "fromTransactionCheck": "false", "msgId": "m"}
        assert self.call(END_TRANSACTION, fields)["code"] == 0

    def count(self, name=None, queues=QUEUES):
        address = self.node()["address"]
        return sum(remoting.queue_bounds(address, name or self.name, queue)[1] for queue in range(queues))

    def await_count(self, count, *where):
        e2e.await_that(f"{count} messages", 30, lambda: self.count(*where) >= count)
        assert self.count(*where) == count


@pytest.fixture
def topic(group):
    return Topic(group)


def test_a_repeat_gets_the_first_answer_at_any_member_and_queue(topic):
    first = topic.send("a", color="red", traceparent="1")
    assert topic.send("a", queue=1, traceparent="2", color="red") == first
    assert topic.send("a", leads=False, color="red") == first
    assert topic.send("b", color="red") != first
    assert topic.count() == 2
    assert topic.group.metric(topic.group.await_leader(), "raftmq_dedup_repeats_total") >= 2


def test_the_command_of_the_manual_makes_a_topic_with_a_window(topic):
    (line,) = re.findall("raftmq (topic create .*)", (e2e.REPOSITORY / "broker/docs/deduplication.md").read_text())
    e2e.await_that("a route", 30, lambda: remoting.master(topic.group.name_server(), topic.name))
    subprocess.run([e2e.binary(), *line.split(), "-n", topic.group.name_server()], check=True, timeout=30)
    topic.name = "Payments"
    assert topic.send("a") == topic.send("a")


def test_repeats_at_the_same_moment_are_stored_once(topic):
    keys = [f"k{number // 16}" for number in range(320)]
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        ids = [answer["msgId"] for answer in pool.map(topic.send, keys)]
    assert len(set(zip(keys, ids, strict=True))) == len(set(ids)) == topic.count() == 20


def test_a_key_with_another_body_is_refused_and_other_properties_are_stored(topic):
    topic.send("a")
    refused = topic.try_send("a", b"pay more")
    assert (refused["code"], "DEDUP_KEY" in refused["remark"]) == (MESSAGE_ILLEGAL, True)
    topic.send("a", step="2")
    assert topic.count() == 2


def test_the_id_of_a_client_never_decides_nor_a_key_without_a_window(topic):
    for _ in range(2):
        topic.send("", UNIQ_KEY="same")
    topic.create(window=0)
    for _ in range(2):
        topic.send("a")
    assert topic.count() == 4


def test_a_key_is_forgotten_after_its_window_and_with_its_topic(topic):
    topic.send("a")
    assert topic.call(DELETE_TOPIC, {"topic": topic.name})["code"] == 0
    topic.create(window=1)
    topic.send("a")
    time.sleep(1.1)
    topic.send("a", b"another body")
    assert topic.count() == 2


def test_a_batch_is_dropped_only_as_a_whole(topic):
    first = topic.send_batch("a", "b")["extFields"]
    assert topic.send_batch("a", "b")["extFields"] == first
    assert topic.send_batch("b", "c")["code"] == 0
    assert topic.send_batch("d", "d")["code"] == MESSAGE_ILLEGAL
    assert topic.count() == 4


@pytest.mark.parametrize("delay", [{"DELAY": 1}, {"TIMER_DELAY_MS": 1000}, {"TIMER_DELAY_MS": 0}], ids=str)
def test_a_message_that_a_consumer_sends_again_with_a_delay_is_never_dropped(topic, delay):
    topic.send("a")
    for count in (2, 3):
        topic.send("a", **delay)
        topic.await_count(count)


def test_a_timer_counts_while_it_waits_and_not_once_it_is_recalled(topic):
    first = topic.send("a", TIMER_DELAY_SEC=600, queue=1)
    assert topic.send("a", TIMER_DELAY_SEC=600) == first
    assert topic.call(RECALL, {"topic": topic.name, "recallHandle": first["recallHandle"]})["code"] == 0
    assert topic.send("a", TIMER_DELAY_SEC=600)["msgId"] != first["msgId"]


def test_a_timer_that_would_be_taken_for_a_recalled_one_is_refused(topic):
    same = {"UNIQ_KEY": "AB" * 16, "TIMER_DELIVER_MS": int(time.time() * 1000) + 600_000}
    first = topic.send("a", **same)
    assert topic.call(RECALL, {"topic": topic.name, "recallHandle": first["recallHandle"]})["code"] == 0
    assert topic.try_send("a", **same)["code"] == MESSAGE_ILLEGAL


def test_of_several_half_messages_one_is_committed_whichever_is_rolled_back(topic):
    halves = [topic.send("a", TRAN_MSG="true", PGROUP="p") for _ in range(3)]
    for half, outcome, count in zip(halves, (ROLLBACK, COMMIT, COMMIT), (0, 1, 1), strict=True):
        topic.end(half, outcome)
        assert topic.count() == count
    assert topic.group.metric(topic.group.await_leader(), "raftmq_transactions_pending") == 0


def test_messages_that_are_sent_back_or_resent_are_never_dropped(topic):
    sent = topic.send("a")
    for _ in range(2):
        offset = remoting.read_id(sent["msgId"])[1]
        fields = {"group": topic.name, "offset": offset, "delayLevel": 1, "unitMode": "false"}
        assert topic.call(SEND_BACK, fields)["code"] == 0
    topic.await_count(2, f"%RETRY%{topic.name}", 1)
    of_a_batch = topic.send_batch("b")["extFields"]
    for message in (sent, sent, of_a_batch, of_a_batch):
        command = [e2e.binary(), "message", "resend", topic.name, message["msgId"], "-n", topic.group.name_server()]
        subprocess.run(command, check=True, timeout=30)
    assert topic.count() == 6


def test_a_stored_message_of_a_batch_that_is_sent_on_is_never_dropped(topic):
    topic.send_batch("a")
    with remoting.Connection(topic.node()["address"]) as connection:
        assert b"CLUSTER\x01E2eCluster" in remoting.pull(connection, topic.name, 0, 0)[1]
    for _ in range(2):
        topic.send("a", CLUSTER="E2eCluster")
        topic.send_batch("a", CLUSTER="E2eCluster")
    topic.end(topic.send("a", CLUSTER="E2eCluster", TRAN_MSG="true", PGROUP="p"), COMMIT)
    topic.end(topic.send("a", CLUSTER="E2eCluster", TRAN_MSG="true", PGROUP="p"), COMMIT)
    assert topic.count() == 7
    topic.send_batch("a")
    assert topic.count() == 7, "a copy is no original"


def test_a_message_that_a_grpc_consumer_sends_on_is_never_dropped(topic):
    remoting.create_group(topic.node()["address"], topic.name)
    for queue in range(QUEUES):
        remoting.commit_offset(topic.node()["address"], topic.name, topic.name, queue, 0)
    with messaging.Client(topic.node()["grpcAddress"]) as client:
        e2e.await_that("a route", 30, lambda: client.route(topic.name).message_queues)
        properties = {"DEDUP_KEY": "a"}
        for _ in range(3):
            messaging.ok(client.send(messaging.message(topic.name, properties=properties)))
            (received,) = client.receive(topic.name, topic.name).messages
            properties = dict(received.user_properties)


def test_a_message_in_a_queue_that_is_no_longer_read_has_no_repeat(topic):
    topic.send("a", queue=1)
    remoting.create_topic(topic.node()["address"], topic.name, 1, raftmqMayHide="true")
    assert topic.send("a")["queueId"] == "0"


def test_a_grpc_batch_stores_what_is_new_in_its_order(topic):
    def send(keys):
        answer = client.send(*(messaging.message(topic.name, properties={"DEDUP_KEY": key}) for key in keys))
        return [(entry.message_id, entry.offset) for entry in messaging.ok(answer).entries]

    with messaging.Client(topic.node(leads=False)["grpcAddress"]) as client:
        e2e.await_that("a route", 30, lambda: client.route(topic.name).message_queues)
        part, whole = send("ab"), send("abccd")
    assert whole[:2] == part
    assert [offset for _, offset in whole] == [0, 1, 2, 2, 3]
    assert topic.count() == 4


def test_a_grpc_batch_may_wait_for_many_of_its_own_keys(topic):
    """Each second message waits for 5 ms or more, which adds up to more than the time for one verdict."""
    batch = [messaging.message(topic.name, properties={"DEDUP_KEY": f"k{at // 2}"}) for at in range(1040)]
    with messaging.Client(topic.node(leads=False)["grpcAddress"]) as client:
        e2e.await_that("a route", 30, lambda: client.route(topic.name).message_queues)
        entries = messaging.ok(client.call("SendMessage", timeout=120, messages=batch)).entries
    assert [one.offset for one in entries] == [at // 2 for at in range(len(batch))]


def test_grpc_batches_at_a_follower_are_stored_once_and_whole_although_the_leader_dies_among_them():
    """Each message of a batch is a command, and 200 of this size are more than a usual entry."""
    with configured.running_brokers({}, configured.share_name_server) as group:
        topic, sent = Topic(group), 0
        topic.create(window=0)

        def send(client, is_killed):
            count = 0
            while not is_killed() or count < 3:
                batch = [messaging.message(topic.name, bytes(4096)) for _ in range(200)]
                assert len(messaging.ok(client.send(*batch)).entries) == len(batch)
                count += 1
            return 200 * count

        for _ in range(3):
            leader, killed = group.await_leader(), []
            with messaging.Client(topic.node(leads=False)["grpcAddress"]) as client:
                e2e.await_that("a route", 30, lambda client=client: client.route(topic.name).message_queues)
                with concurrent.futures.ThreadPoolExecutor(4) as pool:
                    senders = [pool.submit(send, client, killed.__len__) for _ in range(4)]
                    try:
                        e2e.await_that("some batches", 30, lambda before=sent: topic.count() > before + 800)
                        group.kill(leader)
                    finally:
                        killed.append(leader)
                        # Also after a timeout, whose cause may be a sender's error.
                        sent += sum(sender.result() for sender in senders)
            assert topic.count() == sent
            group.restart(leader)
            group.await_ready()


def test_grpc_sends_that_are_relayed_together_are_stored_once_although_the_leader_dies_among_them():
    with configured.running_brokers({}, configured.share_name_server) as group:
        topic, sent = Topic(group), 0
        topic.create(window=0)
        for _ in range(3):
            load = ["bench", "produce", "-n", group.name_server(), "-t", topic.name, "-c", "2", "-i", "32"]
            load += ["--grpc", topic.node(leads=False)["grpcAddress"], "-m", "10000", "--size", "64"]
            load += ["--timeout-ms", "30000", "--interval", "0", "--format", "json"]
            leader = group.await_leader()
            address = group.all_nodes[leader]["address"]
            e2e.await_that("a route", 30, lambda at=address: remoting.master(group.name_server(), topic.name) == at)
            with subprocess.Popen([e2e.binary(), *load], stdout=subprocess.PIPE) as producer:
                e2e.await_that("some sends", 60, lambda before=sent: topic.count() > before + 500)
                group.kill(leader)
                report = json.loads(producer.communicate()[0])
            sent += 10000
            assert (report["failed"], topic.count()) == (0, sent)
            group.restart(leader)
            group.await_ready()


def test_grpc_batches_at_a_follower_are_stored_once_and_whole_although_commits_stall():
    """The outcome of the first batch is unknown after 2.9 s. Raft refuses the later ones until it has a quorum."""
    with configured.running_brokers({}, configured.share_name_server, count=5) as group:
        topic, leader = Topic(group), group.await_leader()
        topic.create(window=0)
        entry, *stalled = (name for name in group.all_nodes if name != leader)
        batches = [[messaging.message(topic.name, bytes(4096)) for _ in range(500)] for _ in range(4)]
        with messaging.Client(group.all_nodes[entry]["grpcAddress"]) as client:
            e2e.await_that("a route", 30, lambda: client.route(topic.name).message_queues)
            with concurrent.futures.ThreadPoolExecutor(len(batches)) as pool:
                group.signal(stalled, signal.SIGSTOP)
                try:
                    sending = []
                    for batch in batches:
                        sending.append(pool.submit(client.send, *batch))
                        time.sleep(1)
                finally:
                    group.signal(stalled, signal.SIGCONT)
                for answer in sending:
                    offsets = [one.offset for one in messaging.ok(answer.result()).entries]
                    assert offsets == list(range(offsets[0], offsets[0] + 500))
        assert topic.count() == 4 * 500


def test_keys_outlast_a_restart_and_their_number_is_capped():
    with configured.running_brokers({"dedupKeysMax": 80}, count=1) as group:
        topic = Topic(group)
        answers = [topic.send(f"k{number}") for number in range(100)]
        for stop in (lambda: group.kill("n1"), group.stop):
            stop()
            group.start()
            assert topic.send("k99") == answers[99]
            assert topic.send("k40") == answers[40]
        assert topic.send("k0") != answers[0]

        def shown():
            return {series.split("{")[0]: value for series, value in group.metrics("n1")}

        e2e.await_that("the metrics", 10, lambda: shown()["raftmq_dedup_keys"] >= 60)
        assert shown()["raftmq_dedup_keys"] <= 80
        assert shown()["raftmq_dedup_window_seconds"] < 600


@pytest.mark.release
def test_a_message_of_a_lite_topic_that_has_expired_is_no_original():
    with configured.running_brokers({"minLiteTTl": 0, "liteTtlCheckInterval": 500}, count=1) as brokers:
        address = brokers.addresses()[0]
        attributes = "+message.type=LITE,+lite.topic.expiration=1,+dedup.window=3600"
        remoting.create_topic(address, "chat", 1, attributes=attributes)

        def send():
            fields = remoting.send_fields("chat", encoded({"DEDUP_KEY": "k", "__LITE_TOPIC": "one"}))
            return remoting.ask(address, remoting.SEND_MESSAGE, fields, b"hello")[0]["extFields"]["queueOffset"]

        assert [send(), send()] == ["0", "0"]
        has_expired = lambda: b'"liteTopicCount":0' in remoting.ask(address, 200075, {"topic": "chat"})[1]  # noqa: E731
        e2e.await_that("the expiry", 120, has_expired)
        assert [send(), send()] == ["1", "1"]
