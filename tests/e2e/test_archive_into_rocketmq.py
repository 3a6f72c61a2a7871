"""`raftmq restore --topic` sends a topic's history to RocketMQ 5.5.0, which is a way back."""

import zlib

import pytest

import archived
import cluster as e2e
import java
import remoting
from archived import QUEUES, TIMEOUT, TOPIC, must, result

pytestmark = [pytest.mark.release, pytest.mark.beside_java]


@pytest.fixture
def rocketmq(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster = java.DLedgerCluster(tmp_path / "rocketmq", heap="512m")
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


def content(messages):
    names = ("UNIQ_KEY", "KEYS", "TAGS", "own")
    return [(*message[:4], [message.properties.get(name) for name in names]) for message in messages]


def test_rocketmq_gets_the_messages_in_order_and_a_repetition_adds_only_the_new_ones(tmp_path, rocketmq):
    address = rocketmq.address(rocketmq.await_leader())

    def has(wanted):
        return content(archived.messages_at(address)) == content(wanted)

    with archived.in_folder(tmp_path) as site:
        broker = site.original()
        broker.send(500, properties="own\1ü\2", flag=7)
        broker.send(2, size=300_000)
        packed = remoting.send_fields(TOPIC, "UNIQ_KEY\1packed\2", sysFlag=0x301)
        remoting.ask(broker.address, remoting.SEND_MESSAGE, packed, zlib.compress(b"was compressed"))
        broker.send(2, properties="DELAY\x011\2")
        broker.send(2, properties="TIMER_DELAY_MS\x011000\2")
        broker.send(1, properties="DELAY\x0118\2")
        e2e.await_that("the delayed messages", TIMEOUT, lambda: len(broker.messages()) == 507)
        must("group", "create", "billing", "-n", broker.name_server())
        remoting.commit_offset(broker.address, "billing", TOPIC, 0, 100)
        broker.backup("first")
        names = ("-n", rocketmq.name_server())
        restore = ("restore", "-c", broker.conf, "--topic", TOPIC, "--into-broker", rocketmq.BROKER_NAME, *names)

        done = result(*restore, "--append")
        assert (done["messages"], done["notDue"]) == (507, 1)
        e2e.await_that("the copies", TIMEOUT, lambda: has(broker.messages()))
        broker.send(2 * QUEUES)
        broker.backup("second")
        done = result(*restore, "--append")
        assert (done["messages"], done["alreadyThere"]) == (2 * QUEUES, 507)
        e2e.await_that("the new copies", TIMEOUT, lambda: has(broker.messages()))

    e2e.await_that("the route", TIMEOUT, lambda: remoting.master(rocketmq.name_server(), TOPIC))
    assert "was compressed" in must("consume", TOPIC, "--from", "earliest", "--max", 511, *names).stdout
    assert "billing" not in must("group", "list", *names).stdout
