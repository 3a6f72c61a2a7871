"""A Java producer is killed with an open transaction, and stays away for longer than all checks take."""

import contextlib
import json
import time

import pytest

import cluster as e2e
import configured
import members
import remoting
import sdks
from delivery import SOON, Client, command

pytestmark = pytest.mark.compat

UPDATE_CONFIG = 25
# Nothing is checked until the test lowers the timeout.
SETTINGS = {"transactionTimeOut": 3_600_000, "transactionCheckInterval": 1000, "transactionCheckMax": 3}
# Twice as long as all checks take. Unit: seconds.
AWAY = 6


@contextlib.contextmanager
def over_remoting(brokers, folder):
    with members.running("client55", brokers.name_server(), folder, "payer") as payer:
        yield lambda body: payer.tell("send", "Orders", body)


@contextlib.contextmanager
def over_grpc(brokers, folder):
    endpoints = ";".join(node["grpcAddress"] for node in brokers.all_nodes.values())
    with sdks.running_driver("sdk52", folder, endpoints=endpoints, timeout=20) as driver:
        producer = driver.producer("Orders")
        yield lambda body: producer.send("Orders", body, transaction="open" if body == "open" else "commit")


@pytest.mark.parametrize("producer", [over_remoting, over_grpc])
def test_its_message_arrives_once_after_a_failover(producer, tmp_path):
    with configured.running_brokers(SETTINGS) as brokers:

        def undecided():
            rows = json.loads(command(brokers, "transaction", "list", "--all", "-o", "json").stdout or "null")
            return rows and [(row["state"], row["checks"]) for row in rows]

        with Client(brokers) as client:
            client.topic("Orders", attributes="+message.type=TRANSACTION")
            client.await_route("Orders")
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
        assert e2e.await_that("the list", SOON, undecided) == [("open", 0)]

        with producer(brokers, tmp_path) as send:
            send("next")
            e2e.await_that("the decision", SOON, lambda: undecided() == [])
        assert sorted(command(brokers, "consume", "Orders").stdout.split()) == ["next", "open"]
