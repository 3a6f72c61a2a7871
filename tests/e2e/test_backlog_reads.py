"""Consumers that wait for the disk hold up neither sends, nor consumers at the end, nor the broker's other reads."""

import contextlib
import os
import pathlib

import pytest

import cluster as e2e
import configured
import remoting

pytestmark = pytest.mark.e2e

SEARCH_OFFSET = 29
# More than the broker has threads for all of its other reads.
PULLS = 70
# Too large for the cache of blocks, so each pull reads it on a thread that may block.
BODY = bytes(range(256)) * 2400
TAIL_BYTES = 1 << 20
# Unit: seconds.
TIMEOUT = 30


def with_stalled_reads(brokers):
    library, source = brokers.folder / "stalled_reads.so", pathlib.Path(__file__).with_name("stalled_reads.c")
    configured.run_tool("cc", "-shared", "-fPIC", "-o", str(library), str(source), "-ldl")
    preload = {"LD_PRELOAD": str(library), "STALLED_READS_FLAG": str(brokers.folder / "stalled")}
    brokers.launch = lambda _name: {"env": os.environ | preload}
    return contextlib.nullcontext()


def send(connection, body):
    answer, _ = connection.call(remoting.SEND_MESSAGE, remoting.send_fields("T", "KEYS\1k\2"), body)
    assert answer["code"] == remoting.SUCCESS, answer
    return int(answer["extFields"]["queueOffset"])


def test_pulls_that_wait_for_the_disk_hold_up_nobody_else():
    settings = {"commitLogTailBytes": TAIL_BYTES, "memoryBudgetBytes": 256 << 20}
    with configured.running_brokers(settings, with_stalled_reads, count=1) as brokers, contextlib.ExitStack() as stack:
        address, flag = brokers.all_nodes["n1"]["address"], brokers.folder / "stalled"
        remoting.create_topic(address, "T", 1)
        remoting.create_group(address, "g")
        other, *behind = (stack.enter_context(remoting.Connection(address, TIMEOUT)) for _ in range(1 + PULLS))
        for _ in range(TAIL_BYTES // len(BODY) + 3):
            send(other, BODY)

        flag.touch()
        stack.callback(flag.unlink, missing_ok=True)
        first = {"consumerGroup": "g", "topic": "T", "queueId": 0, "queueOffset": 0, "maxMsgNums": 1}
        first |= {"sysFlag": 4, "commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0}
        for connection in behind:
            connection.write(remoting.PULL_MESSAGE, first)

        # A pull reserves the memory for its answer just before it reads.
        def all_wait():
            return dict(brokers.metrics("n1"))['raftmq_memory_held_bytes{holder="answers"}'] >= PULLS * len(BODY)

        e2e.await_that("all pulls to wait", TIMEOUT, all_wait)
        newest = send(other, b"newest")
        code, records = remoting.pull(other, "T", 0, newest)
        assert code == remoting.SUCCESS
        assert b"newest" in records
        answer, _ = other.call(SEARCH_OFFSET, {"topic": "T", "queueId": 0, "timestamp": 0})
        assert (answer["code"], answer["extFields"].get("offset")) == (remoting.SUCCESS, "0"), answer
        assert all_wait()

        flag.unlink()
        for connection in behind:
            answer, records = connection.answer()
            assert answer["code"] == remoting.SUCCESS, answer
            assert BODY in records
