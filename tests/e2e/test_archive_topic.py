"""`raftmq restore --topic` sends the messages of one topic to a running cluster."""

import json
import time
import zlib

import pytest

import archived
import cluster as e2e
import delivery
import remoting
from archived import QUEUES, TOPIC, background, must, refusal, result

pytestmark = pytest.mark.e2e

DELETE_TOPIC = 215


@pytest.fixture
def broker(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with archived.in_folder(tmp_path) as site:
        yield site.original()


def restore(broker, *arguments):
    return ("restore", "-c", broker.conf, "-n", broker.name_server(), "--topic", *arguments)


def content(messages):
    """Returns what a producer has set."""
    names = ("UNIQ_KEY", "KEYS", "TAGS", "own")
    return [(*message[:4], [message.properties.get(name) for name in names]) for message in messages]


def test_a_deleted_topic_gets_its_messages_back_in_order(broker):
    remoting.create_topic(broker.address, "Other", QUEUES)
    broker.send(50, properties="own\1ü\2", flag=7)
    broker.send(4, topic="Other")
    broker.send(2, size=300_000)
    packed = remoting.send_fields(TOPIC, "UNIQ_KEY\1packed\2", sysFlag=0x301)
    remoting.ask(broker.address, remoting.SEND_MESSAGE, packed, zlib.compress(b"was compressed"))
    broker.send(2, properties="DELAY\x011\2")
    e2e.await_that("the delayed messages", 30, lambda: len(broker.messages()) == 55)
    broker.send(2, properties="DELAY\x0118\2")
    wanted = content(broker.messages())
    broker.backup("all")
    assert "has messages" in refusal(*restore(broker, TOPIC))
    assert "no message of topic Misspelt" in refusal(*restore(broker, "Misspelt"))
    assert "topic of the broker itself" in refusal(*restore(broker, "SCHEDULE_TOPIC_XXXX"))
    must("topic", "delete", TOPIC, "--yes", "-n", broker.name_server())
    broker.backup("deleted")

    assert result(*restore(broker, TOPIC))["messages"] == 55
    assert content(broker.messages()) == wanted
    assert len(broker.messages("Other")) == 4
    assert (
        "was compressed"
        in must("consume", TOPIC, "--from", "earliest", "--max", 55, "-n", broker.name_server()).stdout
    )
    assert not list(broker.folder.parent.glob("raftmq-restore*"))


def test_a_span_of_time_is_appended_to_a_topic_with_fewer_queues(broker):
    def moment():
        time.sleep(0.005)
        now = int(time.time() * 1000)
        time.sleep(0.005)
        return now

    broker.send(4)
    begin = moment()
    broker.send(6)
    end = moment()
    broker.send(4)
    broker.backup("all")
    remoting.create_topic(broker.address, "Narrow", 1)
    broker.send(1, topic="Narrow")
    must(*restore(broker, TOPIC, "--into", "Narrow", "--append", "--from", begin, "--to", end))
    keys = [message.properties["KEYS"] for message in broker.messages("Narrow", 1)]
    assert keys == [f"key{number}" for number in (14, 4, 6, 8, 5, 7, 9)]


def test_an_empty_topic_that_gets_more_queues_is_reported(broker):
    broker.send(4)
    broker.backup("all")
    remoting.ask(broker.address, DELETE_TOPIC, {"topic": TOPIC})
    remoting.create_topic(broker.address, TOPIC, 1)
    assert f"had 1 queues, and now has {QUEUES}" in must(*restore(broker, TOPIC)).stderr
    assert len(broker.messages()) == 4


def test_a_topic_gets_its_queues_and_the_timers_that_fell_due_while_it_was_gone(broker):
    remoting.create_topic(broker.address, TOPIC, 8)
    broker.send(2)
    due = time.time() + 2
    broker.send(3, properties=f"TIMER_DELIVER_MS\1{int(due * 1000)}\2")
    broker.send(1, properties=f"TIMER_DELIVER_MS\1{int(due * 1000) + 3_600_000}\2")
    remoting.ask(broker.address, DELETE_TOPIC, {"topic": TOPIC})
    e2e.await_that("the timers", 30, lambda: time.time() > due and broker.metric("n1", "raftmq_timers_waiting") == 1)
    broker.backup("deleted")
    done = result(*restore(broker, TOPIC))
    assert (done["messages"], done["notDue"]) == (5, 1)
    assert sorted(message.properties["KEYS"] for message in broker.messages(queues=8)) == [f"key{n}" for n in range(5)]
    broker.send(1, queueId=7)


def test_an_append_sends_only_what_the_topic_lacks(broker):
    broker.send(6)
    wanted = broker.messages()
    broker.backup("all")
    done = result(*restore(broker, TOPIC, "--append"))
    assert (done["messages"], done["alreadyThere"]) == (0, 6)
    assert broker.messages() == wanted
    # The copies are archived too.
    for _ in range(2):
        remoting.ask(broker.address, DELETE_TOPIC, {"topic": TOPIC})
        assert result(*restore(broker, TOPIC))["messages"] == 6
    remoting.create_topic(broker.address, TOPIC, QUEUES, writeQueueNums=1)
    assert result(*restore(broker, TOPIC, "--append"))["messages"] == 0
    assert content(broker.messages()) == content(wanted)


def test_a_topic_is_restored_with_what_was_not_uploaded_yet(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with archived.in_folder(tmp_path) as site:
        broker = site.original(archiveIntervalMillis=3000)
        broker.send(2)
        broker.backup("first")
        broker.send(2)
        remoting.ask(broker.address, DELETE_TOPIC, {"topic": TOPIC})
        assert result(*restore(broker, TOPIC))["messages"] == 4


def test_a_topic_goes_to_another_cluster_only_if_the_command_names_it(broker, tmp_path):
    broker.send(4)
    broker.backup("all")
    with archived.Site(tmp_path) as site:
        staging = site.original("staging", brokerClusterName="Staging")
        broker.settings["namesrvAddr"] = staging.name_server()
        e2e.await_that("the route", 30, lambda: remoting.master(staging.name_server(), TOPIC))
        command = ("restore", "-c", broker.conf, "--topic", TOPIC)
        assert 'belongs to "Staging"' in refusal(*command)
        assert staging.messages() == []
        assert result(*command, "-n", staging.name_server())["messages"] == 4


def test_a_backup_and_a_restore_cover_all_broker_names(broker, tmp_path):
    names = ("-n", broker.name_server())
    with archived.Site(tmp_path, archiveUrl=broker.settings["archiveUrl"], namesrvAddr=names[1]) as site:
        second = site.original("second", brokerName="Second")
        broker.send(2)
        second.send(3)
        remoting.create_group(second.address, "known")
        remoting.commit_offset(second.address, "known", TOPIC, 0, 0)
        with delivery.Client(broker) as client:
            e2e.await_that("the names to meet", archived.TIMEOUT, lambda: client.progress("known"))
        assert sorted(result("backup", "create", "all", *names)) == ["E2eBroker", "Second"]
        assert "already" in refusal("backup", "create", "all", *names)
        must(*restore(broker, TOPIC, "--into", "Again", "--backup", "all", "--all-brokers"))
        assert [len(one.messages("Again")) for one in (broker, second)] == [2, 3]
        assert "also has Second" in must(*restore(broker, TOPIC, "--into", "One")).stderr
        said = must(*restore(broker, TOPIC, "--into", "One", "--append", "--into-broker", "E2eBroker")).stderr
        assert "also has Second; repeat this with --broker-name" in said

        second.halt()
        assert "Second: " in refusal("backup", "create", "later", *names)
        second.start()
        e2e.await_that("the name", archived.TIMEOUT, lambda: "Second" in must("topic", "show", TOPIC, *names).stdout)
        assert "E2eBroker had a backup later already" in must("backup", "create", "later", *names).stderr

        del site.settings["archiveUrl"]
        site.original("third", brokerName="Third")
        e2e.await_that("the name", archived.TIMEOUT, lambda: "Third" in must("topic", "show", TOPIC, *names).stdout)
        assert "not restored for Third" in refusal(*restore(broker, TOPIC, "--append", "--all-brokers"))


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_killed_restore_adds_what_its_topic_lacks(broker, tmp_path, is_deleted):
    broker.send(500, size=50_000)
    broker.backup("all")
    command, progress = restore(broker, TOPIC, "--into", "Again"), tmp_path / "raftmq-restore-E2eBroker-Again.json"
    with background(tmp_path / "first.txt", *command) as process:
        while not (progress.exists() and json.loads(progress.read_text())["messages"]):
            assert process.poll() is None
    assert "another restore" in refusal(*restore(broker, "Other", "--into", "Again"))
    for other in (("--backup", "all"), ("--from", "1h")):
        assert "another restore" in refusal(*command, *other)
    if is_deleted:
        remoting.ask(broker.address, DELETE_TOPIC, {"topic": "Again"})
    assert "continuing after" in must(*command).stderr
    keys = [message.properties["KEYS"] for message in broker.messages("Again")]
    assert list(dict.fromkeys(keys)) == [message.properties["KEYS"] for message in broker.messages()]
    assert len(keys) <= 502


def test_messages_in_a_hidden_queue_count_as_being_there(broker):
    broker.send(3, queueId=QUEUES - 1)
    broker.backup("all")
    remoting.create_topic(broker.address, TOPIC, 1)
    assert "add to it with --append" in refusal(*restore(broker, TOPIC))
