"""Lite topics, through raw gRPC calls to a follower of a secured group."""

import contextlib
import itertools
import json
import os
import re
import subprocess
import time

import pytest

import cluster as e2e
import configured
import java
import messaging
import remoting
from configured import ROOT
from messaging import TIMEOUT, code, named, ok

pytestmark = pytest.mark.xdist_group("lite")

SEND, ALL_TOPICS, UPDATE_CONFIG, ALL_OFFSETS, PUT_GROUP, PROGRESS, DELETE_TOPIC = 10, 21, 25, 43, 200, 208, 215
PARENT_INFO, TOPIC_INFO = 200075, 200076
SETTINGS = {
    **configured.SECURED,
    "flushDiskType": "ASYNC_FLUSH",
    "raftElectionTimeoutMinMs": 1000,
    "raftElectionTimeoutMaxMs": 1500,
    "liteTtlCheckInterval": 500,
    "minLiteTTl": 0,
}
NUMBERS = itertools.count()


class Scene(contextlib.ExitStack):
    """A new parent topic, and a group of the same name that is bound to it."""

    def __init__(self, brokers, attributes=None, name=None):
        super().__init__()
        self.brokers, self.name = brokers, name or f"parent{next(NUMBERS)}"
        self.create_topic()
        attributes = {"+lite.bind.topic": self.name, **(attributes or {})}
        self.ask(PUT_GROUP, json.dumps({"groupName": self.name, "retryMaxTimes": 1, "attributes": attributes}))

    def leader(self):
        return self.brokers.all_nodes[self.brokers.await_leader()]["address"]

    def create_topic(self, more=""):
        remoting.create_topic(self.leader(), self.name, 4, ROOT, attributes="+message.type=LITE" + more)

    def ask(self, request, body="", **fields):
        return remoting.ask(self.leader(), request, fields, body.encode(), TIMEOUT, credentials=ROOT)[1]

    def fill(self, names):
        """Sends one batch over remoting: for each lite topic, a message with its name."""
        batch = b""
        for name in map(str.encode, names):
            marks = b"__LITE_TOPIC\1" + name + b"\2"
            item = bytes(12) + len(name).to_bytes(4) + name + len(marks).to_bytes(2) + marks
            batch += (4 + len(item)).to_bytes(4) + item
        fields = remoting.send_fields(self.name, "", batch="true")
        remoting.ask(self.leader(), SEND, fields, batch, TIMEOUT, credentials=ROOT)

    def info(self, lite_topic):
        return json.loads(self.ask(TOPIC_INFO, parentTopic=self.name, liteTopic=lite_topic))

    def count(self):
        return json.loads(self.ask(PARENT_INFO, topic=self.name))["liteTopicCount"]

    def configure(self, key, value, afterwards):
        self.callback(self.ask, UPDATE_CONFIG, f"{key}={afterwards}")
        self.ask(UPDATE_CONFIG, f"{key}={value}")

    def client(self, *lite_topics, credentials=ROOT, client_id=None):
        leader = self.brokers.await_leader()
        node = self.brokers.all_nodes[min(self.brokers.processes, key=lambda name: name == leader)]
        client = self.enter_context(Client(node["grpcAddress"], credentials, client_id))
        client.name = self.name
        e2e.await_that("a route", TIMEOUT, lambda: code(client.route(self.name)) == "OK")
        if lite_topics:
            ok(client.sync("PARTIAL_ADD", *lite_topics))
        return client


class Client(messaging.Client):
    """The body "a:1" goes to lite topic "a"."""

    name = ""

    def put(self, *texts):
        for text in texts:
            answer = self.send(messaging.message(self.name, text.encode(), lite_topic=text.split(":")[0]))
            if code(answer) != "OK":
                break
        return answer

    def sync(self, action, *lite_topics, **fields):
        both = {"topic": named(self.name), "group": named(self.name)}
        return self.call("SyncLiteSubscription", action=action, lite_topic_set=lite_topics, **both, **fields)

    def take(self, **fields):
        return ok(self.receive(self.name, self.name, long_polling_timeout=messaging.seconds(20), **fields)).messages

    def finish(self, **fields):
        taken = self.take(**fields)
        ok(self.ack(self.name, *taken))
        return bodies(taken)


def bodies(messages):
    return [message.body.decode() for message in messages]


@pytest.fixture(scope="module")
def brokers():
    with configured.running_brokers(SETTINGS) as running:
        yield running


@pytest.fixture
def scene(brokers):
    with Scene(brokers) as made:
        yield made


@pytest.mark.e2e
class TestLiteTopics:
    def test_an_open_batch_holds_up_only_its_own_lite_topic(self, scene):
        one, other = scene.client("a"), scene.client("a", "b")
        ok(one.put("a:1", "a:2", "b:1", "c:1"))
        held = one.take(batch_size=1)
        assert (bodies(held), held[0].topic.name, held[0].system_properties.lite_topic) == (["a:1"], scene.name, "a")
        assert other.finish() == ["b:1"]
        waiting = other.start_receive(scene.name, scene.name, long_polling_timeout=messaging.seconds(20))
        ok(one.ack(scene.name, *held))
        assert bodies(messaging.Received(waiting).messages) == ["a:2"]
        assert len(one.receive("ordinary", scene.name).messages) == 4

    def test_lite_topics_take_turns(self, scene):
        client = scene.client("a", "b")
        ok(client.put("a:1", "a:2", "b:1"))
        assert [client.finish(batch_size=1) for _ in range(3)] == [["a:1"], ["b:1"], ["a:2"]]

    def test_failures_lead_to_dead_letters_and_suspensions_do_not(self, scene):
        client = scene.client("a")
        ok(client.put("a:1", "a:2", "a:3"))
        for attempt, suspend in ((1, True), (1, False), (2, False)):
            (message,) = client.take(batch_size=1)
            assert (message.body, message.system_properties.delivery_attempt) == (b"a:1", attempt)
            ok(client.change_invisible(scene.name, message, 0.05, suspend=suspend))
        ok(client.dead_letter(scene.name, *client.take(batch_size=1)))
        assert client.finish() == ["a:3"]
        assert remoting.queue_bounds(scene.leader(), f"%DLQ%{scene.name}", 0, credentials=ROOT) == (0, 2)

    def test_offset_options(self, scene):
        client = scene.client()
        options = [{}, {"policy": "MAX"}, {"offset": 1}, {"offset": 99}, {"tail_n": 1}, {"timestamp": 1 << 50}]
        for name, option, first in zip("abcdef", options, (0, 3, 1, 3, 2, 3), strict=True):
            texts = [f"{name}:{number}" for number in range(4)]
            ok(client.put(*texts[:3]))
            ok(client.sync("PARTIAL_ADD", name, offset_option=option))
            ok(client.put(texts[3]))
            assert client.finish() == texts[first:], option
        ok(client.sync("PARTIAL_REMOVE", "f"))
        ok(client.sync("PARTIAL_ADD", "f", offset_option={"policy": "MIN"}))
        assert client.finish() == texts

    def test_an_exclusive_subscriber_is_told_until_it_lets_go(self, brokers):
        with Scene(brokers, {"+lite.sub.model": "Exclusive"}) as scene:
            old = scene.client("a", "b")
            ok(old.consumer(scene.name, scene.name, kind="LITE_PUSH_CONSUMER"))
            e2e.await_that("a member", TIMEOUT, lambda: members(scene))
            new = scene.client("a")
            for _ in range(2):
                assert old.streams[-1].read().notify_unsubscribe_lite_command.lite_topic == "a"
                ok(old.sync("COMPLETE_ADD", "a", "b"))
            ok(old.put("a:1", "b:1"))
            assert (old.finish(), new.finish()) == (["b:1"], ["a:1"])

    def test_a_wildcard_group_gets_all_and_no_list_shows_them(self, brokers):
        with Scene(brokers, {"+lite.sub.wildcard": "true"}) as scene:
            client = scene.client()
            assert code(client.sync("PARTIAL_ADD", "a")) == "BAD_REQUEST"
            texts = [f"hidden{number}" for number in range(160)]
            scene.fill(texts)
            got = client.finish()
            metrics = brokers.metrics(brokers.await_leader())
            assert [lag for row, lag in metrics if "group_lag_messages" in row and f'"{scene.name}"' in row] == [128]
            progress = scene.ask(PROGRESS, consumerGroup=scene.name)
            assert b'"brokerOffset":160,"consumerOffset":32' in progress
            assert "hidden" not in str([scene.ask(ALL_TOPICS), scene.ask(ALL_OFFSETS), progress, metrics])
            assert sorted(got + [text for _ in range(4) for text in client.finish()]) == sorted(texts)

    def test_quotas_and_bad_input(self, brokers):
        with Scene(brokers, {"+lite.sub.client.quota": "2"}) as scene:
            client = scene.client("a", "b")
            assert code(client.sync("PARTIAL_ADD", "c")) == "LITE_SUBSCRIPTION_QUOTA_EXCEEDED"
            ok(client.sync("COMPLETE_ADD", "a", "c"))
            scene.configure("maxLiteSubscriptionCount", 1, 100000)
            assert code(scene.client().sync("PARTIAL_ADD", "c")) == "LITE_SUBSCRIPTION_QUOTA_EXCEEDED"
            for name in ("a$b", "x" * 65):
                assert code(client.sync("PARTIAL_ADD", name)) == code(client.put(name)) == "ILLEGAL_LITE_TOPIC"
            assert code(client.sync("PARTIAL_ADD", "a", offset_option={"offset": -1})) == "ILLEGAL_OFFSET"
            assert code(client.sync(9)) == "BAD_REQUEST"
            ok(client.put("a:1"))
            scene.configure("maxLmqConsumeQueueNum", 1, 20000)
            scene.configure("enableLmqQuota", "true", "false")
            assert (code(client.put("a:2")), code(client.put("b:1"))) == ("OK", "LITE_TOPIC_QUOTA_EXCEEDED")
            with pytest.raises(remoting.Failed, match="cannot be delayed"):
                scene.ask(SEND, "late", **remoting.send_fields(scene.name, "__LITE_TOPIC\1a\2DELAY\x011\2"))
        with pytest.raises(remoting.Failed, match="Shared or Exclusive"):
            Scene(brokers, {"+lite.sub.model": "exclusive"})

    def test_the_rights_are_those_of_the_parent(self, scene):
        def user(name, actions):
            rights = {f"Topic:{scene.name}": actions, f"Group:{scene.name}": "Sub"}
            return remoting.create_user(scene.leader(), name, f"secret-of-{name}", rights, credentials=ROOT)

        reader = scene.client("a", credentials=user("reader", "Sub"))
        writer = scene.client(credentials=user("writer", "Pub"), client_id=reader.client_id)
        ok(writer.put("a:1"))
        held = reader.take()
        refused = [reader.put("a:2"), writer.sync("COMPLETE_REMOVE"), writer.ack(scene.name, *held)]
        assert set(map(code, [*refused, writer.receive(scene.name, scene.name)])) <= {"UNAUTHORIZED", "FORBIDDEN"}
        ok(reader.ack(scene.name, *held))

    def test_subscriptions_end_with_their_client(self, scene):
        leaving, silent = scene.client("a"), scene.client("a")
        ok(leaving.consumer(scene.name, scene.name, kind="LITE_SIMPLE_CONSUMER"))
        ok(leaving.call("NotifyClientTermination", group=named(scene.name)))
        e2e.await_that("one subscriber", TIMEOUT, lambda: len(scene.info("a")["subscriber"]) == 1)
        assert [row["clientId"] for row in scene.info("a")["subscriber"]] == [silent.client_id]
        scene.configure("liteSubscriptionCheckTimeoutMills", 1, 180000)
        e2e.await_that("no subscriber", TIMEOUT, lambda: not scene.info("a")["subscriber"])

    def test_a_deleted_parent_leaves_nothing(self, scene):
        for text in ("a:old", "a:new"):
            client = scene.client("a")
            scene.ask(SEND, text, **remoting.send_fields(scene.name, "__LITE_TOPIC\1a\2"))
            assert bodies(client.take()) == [text]
            scene.ask(DELETE_TOPIC, topic=scene.name)
            scene.create_topic()
            assert (scene.count(), scene.info("a")["subscriber"]) == (0, [])

    def test_a_new_leader_needs_no_sync(self, brokers, scene):
        client = scene.client("a", "b", "later")
        ok(client.put("a:1", "a:2", "b:1"))
        held, lost = client.take(batch_size=1), client.take(attempt_id="lost")
        leader = brokers.await_leader()
        brokers.kill(leader)
        scene.callback(brokers.await_ready)
        scene.callback(brokers.restart, leader)
        assert client.finish(attempt_id="lost") == bodies(lost) == ["b:1"]
        ok(client.ack(scene.name, *held))
        ok(client.put("later:1"))
        assert sorted(client.finish()) == ["a:2", "later:1"]

    def test_the_commands_of_the_manual(self):
        page = (e2e.REPOSITORY / "broker/docs/lite-topics.md").read_text()
        with configured.running_brokers({}, count=1) as alone:
            node, environment = alone.all_nodes["n1"], {**os.environ, "NAMESRV_ADDR": alone.name_server()}

            def run(line):
                words = [e2e.binary(), *line.split()]
                return subprocess.run(words, env=environment, capture_output=True, timeout=TIMEOUT, check=False)

            lines = re.findall("(?m)^raftmq (.*)", page)
            e2e.await_that("the route", TIMEOUT, lambda: remoting.master(alone.name_server(), "E2eBroker"))
            assert [run(line).returncode for line in lines] == [0, 0]
            info = json.loads(remoting.ask(node["address"], PARENT_INFO, {"topic": "chat"})[1])
            assert (info["ttl"], info["groups"]) == (60, ["agents"])


def members(scene):
    rows = scene.brokers.metrics(scene.brokers.await_leader())
    return sum(count for row, count in rows if "group_members" in row and f'"{scene.name}"' in row)


@pytest.mark.compat_full
def test_a_purge_a_snapshot_and_a_restart():
    log = {"mappedFileSizeCommitLog": 1 << 20, "fileReservedTime": 0}
    log["deleteWhen"] = f"{(time.localtime().tm_hour + 12) % 24:02d}"
    with configured.running_brokers(SETTINGS | log) as brokers, Scene(brokers) as scene:
        late = next(name for name in brokers.all_nodes if name != brokers.await_leader())
        brokers.kill(late)
        client = scene.client("a", "b", "c")
        ok(client.put("a:1", "a:2", "b:1", "c:1"))
        assert client.finish(batch_size=1) == ["a:1"]
        for _ in range(12):
            ok(client.put("filler:" + "x" * 300_000))

        def is_purged():
            for name in brokers.processes:
                remoting.ask(brokers.all_nodes[name]["address"], remoting.DELETE_EXPIRED_COMMITLOG, credentials=ROOT)
            return all(brokers.status(name)["purgedIndex"] for name in brokers.processes)

        e2e.await_that("a purge", TIMEOUT, is_purged)
        brokers.restart(late)
        ok(client.put("a:3", "c:2"))
        brokers.await_caught_up(late)
        assert brokers.metric(late, "raftmq_raft_snapshots_installed_total")
        brokers.stop()
        brokers.start()
        client, got = scene.client(client_id=client.client_id), []
        while len(got) < 2:
            got += client.finish()
        assert sorted(got) == ["a:3", "c:2"]


@pytest.mark.compat_full
def test_thousands_expire_but_not_one_that_is_awaited(scene):
    scene.create_topic(",+lite.topic.expiration=1")
    client = scene.client("done", "open")
    ok(client.put("done:1", "open:1"))
    assert client.finish(batch_size=1) == ["done:1"]
    scene.fill(f"idle{number}" for number in range(5000))
    assert scene.count() == 5002
    e2e.await_that("the expiry", 120, lambda: scene.count() == 1)
    ok(client.put("done:2"))
    assert sorted(client.finish()) == ["done:2", "open:1"]


@pytest.mark.compat_full
def test_one_subscription_reaches_all_broker_names():
    with configured.running_brokers({}, count=1) as first:
        joining = {"brokerName": "Second", "dLegerGroup": "Second", "namesrvAddr": first.name_server()}
        with configured.running_brokers(joining, count=1) as second, Scene(first, name="wide") as scene:
            other, client = Scene(second, name="wide"), scene.client()
            e2e.await_that("both names", TIMEOUT, lambda: len(client.route("wide").message_queues) == 8)
            names = list("abcdefghijkl")
            ok(client.sync("COMPLETE_ADD", *names))
            ok(client.put(*names, *names))
            assert scene.count() + other.count() == len(names)
            assert sorted(client.finish(broker="E2eBroker") + client.finish(broker="Second")) == sorted(names * 2)


@pytest.mark.compat_full
def test_mqadmin(tmp_path):
    with configured.running_brokers({}, count=1) as brokers, Scene(brokers) as scene:
        client = scene.client("a", client_id="one")
        ok(client.put("a:1", "a:2", "a:3", "b:1"))
        client.finish(batch_size=1)
        name, broker = scene.name, scene.leader()
        expected = {
            f"updateTopic -b {broker} -t made -a +message.type=LITE,+lite.topic.expiration=30": "success",
            f"updateSubGroup -b {broker} -g bound --attributes +lite.bind.topic=made": "success",
            f"getBrokerLiteInfo -b {broker} -d": r'262144 2 1 .*"made":30.*"made":\["bound"\]',
            f"getParentTopicInfo -p {name}": rf"E2eBroker -1 2 2 \[{name}\]",
            f"getLiteTopicInfo -p {name} -l a -s": rf"E2eBroker 0 3 .* true 1 \[one@{name}\]",
            f"getLiteClientInfo -p {name} -g {name} -c one -s": rf"E2eBroker 1 .*\${name}\$a",
            f"getLiteGroupInfo -p {name} -g {name}": "Total Lag Count: 2 .* 1 a 2 .* 1 a 2 ",
            f"getLiteGroupInfo -p {name} -g {name} -l a": "E2eBroker 3 1 2 ",
            f"triggerLiteDispatch -p {name} -g {name}": "E2eBroker dispatched",
        }
        outputs = java.mqadmin(tmp_path, *([*line.split(), "-n", brokers.name_server()] for line in expected))
        for pattern, output in zip(expected.values(), outputs, strict=True):
            assert re.search(pattern, " ".join(output.split())), output
