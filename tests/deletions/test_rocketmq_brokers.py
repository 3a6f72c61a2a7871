"""`topic update --queues` goes by offsets at RocketMQ's brokers, which do not tell what consumer groups are owed."""

import json
import subprocess

import pytest

import cluster as e2e
import java
import remoting
from delivery import SOON


def shrinks_once_nothing_is_owed(name_server, broker):
    def raftmq(line):
        command = [e2e.binary(), *line.split(), "--namesrv", name_server]
        return subprocess.run(command, capture_output=True, text=True, timeout=SOON, check=True)

    def shrink(count):
        done = raftmq(f"topic update T --queues {count} --output json")
        return json.loads(done.stdout)[0]["readQueues"], done.stderr

    raftmq("topic create T --queues 8")
    raftmq("group create billing")
    assert shrink(6)[0] == 6
    for queue in (2, 3, 3):
        remoting.ask(broker, remoting.SEND_MESSAGE, remoting.send_fields("T", "", queueId=queue), b"waits", SOON)
    readable, said = shrink(1)
    assert (readable, "no group has read them" in said) == (4, True), said

    def commit(queue, offset):
        remoting.commit_offset(broker, "billing", "T", queue, offset)
        e2e.await_that("the commit", SOON, lambda: remoting.committed_offset(broker, "billing", "T", queue) == offset)

    commit(3, 2)
    readable, said = shrink(1)
    assert (readable, "1 for group billing" in said) == (3, True), said
    commit(2, 1)
    assert shrink(1)[0] == 1


@pytest.mark.release
@pytest.mark.beside_java
def test_at_rocketmq(tmp_path):
    cluster = java.DLedgerCluster(tmp_path, heap="512m")
    try:
        cluster.start()
        leader = java.registered(cluster.name_server())[cluster.BROKER_NAME, 0]
        shrinks_once_nothing_is_owed(cluster.name_server(), leader)
    finally:
        cluster.stop()
