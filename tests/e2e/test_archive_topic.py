"""`raftmq restore --topic` sends the messages of one topic to a running cluster."""

import json
import time
import zlib

import pytest

import archived
import cluster as e2e
import remoting
from archived import QUEUES, TOPIC, background, must, refusal, result

pytestmark = pytest.mark.e2e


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
        in must("consume", TOPIC, "--from", "earliest", "--count", 55, "-n", broker.name_server()).stdout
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


def test_a_killed_restore_continues_and_repeats_at_most_one_batch(broker, tmp_path):
    broker.send(500, size=50_000)
    broker.backup("all")
    command, progress = restore(broker, TOPIC, "--into", "Again"), tmp_path / "raftmq-restore-E2eBroker-Again.json"
    with background(tmp_path / "first.txt", *command) as process:
        while not (progress.exists() and json.loads(progress.read_text())["messages"]):
            assert process.poll() is None
    assert "another restore" in refusal(*restore(broker, "Other", "--into", "Again"))
    assert "continuing after" in must(*command).stderr
    keys = [message.properties["KEYS"] for message in broker.messages("Again")]
    assert list(dict.fromkeys(keys)) == [message.properties["KEYS"] for message in broker.messages()]
    assert len(keys) <= 502
