"""A Java producer is killed with an open transaction, and stays away for longer than all checks take."""

import contextlib
import json
import time

import pytest

import cluster as e2e
import members
import names
import remoting
import sdks
from delivery import SOON

pytestmark = pytest.mark.compat

UPDATE_CONFIG = 25
# Nothing is checked until the test lowers the timeout.
SETTINGS = {"transactionTimeOut": 3_600_000, "transactionCheckInterval": 1000, "transactionCheckMax": 6}
# Longer than all checks take. Unit: seconds.
AWAY = 9


@contextlib.contextmanager
def over_remoting(brokers, folder):
    with members.running("client55", brokers.settings["namesrvAddr"], folder, "payer") as payer:
        yield lambda body: payer.tell("send", "Orders", body)


@contextlib.contextmanager
def over_grpc(brokers, folder):
    endpoints = ";".join(node["grpcAddress"] for node in brokers.all_nodes.values())
    with sdks.running_driver("sdk52", folder, endpoints=endpoints, timeout=20) as driver:
        producer = driver.producer("Orders")
        yield lambda body: producer.send("Orders", body, transaction="open" if body == "open" else "commit")


@pytest.mark.parametrize("producer", [over_remoting, over_grpc])
def test_its_message_arrives_once_after_a_failover(producer, tmp_path):
    with names.running("a", members=3, **SETTINGS) as cluster:
        brokers = cluster["a"]

        def undecided():
            rows = json.loads(cluster.command("transaction list --all -o json").stdout or "null")
            return rows and [row["state"] for row in rows]

        cluster.run("topic create Orders --type transaction --queues 1")
        with producer(brokers, tmp_path) as send:
            send("open")

        leader = brokers.await_leader()
        for node in brokers.all_nodes.values():
            remoting.ask(node["address"], UPDATE_CONFIG, body=b"transactionTimeOut=1")
        time.sleep(AWAY)
        brokers.kill(leader)
        brokers.await_leader([leader])
        brokers.restart(leader)
        time.sleep(AWAY)
        assert e2e.await_that("the list", SOON, undecided) == ["open"]

        with producer(brokers, tmp_path) as send:
            send("next")
            e2e.await_that("the decision", SOON, lambda: undecided() == [])
        assert sorted(cluster.run("consume Orders").stdout.split()) == ["next", "open"]
