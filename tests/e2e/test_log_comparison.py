"""A log whose bytes have changed under valid CRCs, as earlier releases may have left them, is found and replaced."""

import signal
import struct

import pytest

import cluster as e2e
import configured
import log_files
from delivery import SOON, Client, bodies

pytestmark = pytest.mark.e2e

GOOD, BAD = b"pay 100 to account 7", b"pay 900 to account 7"
SETTINGS = {"slaveReadEnable": "true", "mappedFileSizeCommitLog": 8 << 20}


def forge(brokers, name, good, bad):
    """Replaces bytes in the log of a stopped member, and computes the CRCs of its entries anew."""
    log, before = log_files.Log(brokers.all_nodes[name]["dataDir"]), None
    for base, address, entry in log.entries():
        forged = bytearray(entry.replace(good, bad))
        if forged != entry or before is not None:
            struct.pack_into("<I", forged, 48, log_files.crc32c(forged[log_files.HEADER_BYTES :]))
            if before is not None:
                struct.pack_into("<I", forged, 52, before)
            before = log_files.crc32c(forged[:60])
            struct.pack_into("<I", forged, 60, before)
            log.write(base, address, forged)
    assert before is not None


def pay(client):
    client.topic("payments")
    client.send("payments", b"before")
    client.send("payments", GOOD, properties={"sender": "from-alice"})
    client.send("payments", b"later")


def problems(brokers, name):
    return dict(brokers.metrics(name)).get('raftmq_problem{reason="LogDiffers"}', 0)


@pytest.mark.parametrize(
    ("wrong", "good", "bad"),
    [(["n1"], b"from-alice", b"from-clare"), (["n1", "n2"], GOOD, BAD)],
    ids=["the majority tells", "the CRC of the body tells"],
)
def test_a_wrong_copy_is_replaced(wrong, good, bad):
    with configured.running_brokers(SETTINGS) as trio:
        with Client(trio) as client:
            pay(client)
        trio.await_all_equal()
        trio.end(list(trio.processes), signal.SIGTERM)
        for name in wrong:
            forge(trio, name, good, bad)
        trio.start()
        logs = [log_files.Log(node["dataDir"]) for node in trio.all_nodes.values()]

        def are_right():
            try:
                return all(good in content and bad not in content for content in map(log_files.Log.content, logs))
            except FileNotFoundError:
                return False

        e2e.await_that("the repair", 2 * SOON, are_right)
        trio.await_ready()
        trio.await_all_equal()
        assert trio.deaths == []
        discarded = [name for name in trio.all_nodes if "discarded a log" in trio.log_of(name).read_text()]
        assert discarded == wrong
        trio.kill("n3")
        with Client(trio) as client:
            client.send("payments", b"repaired")
            assert bodies(client.pull("readers", "payments")) == [b"before", b"later", GOOD, b"repaired"]


def test_two_copies_that_cannot_be_told_apart_are_reported_and_kept():
    with configured.running_brokers(SETTINGS, count=2) as pair:
        with Client(pair) as client:
            pay(client)
        pair.await_all_equal()
        pair.end(list(pair.processes), signal.SIGTERM)
        forge(pair, "n1", b"from-alice", b"from-clare")
        pair.start()
        e2e.await_that("the problem", SOON, lambda: all(problems(pair, name) for name in pair.all_nodes))
        assert b"from-alice" in log_files.Log(pair.all_nodes["n2"]["dataDir"]).content()
