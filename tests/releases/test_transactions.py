"""Transactions wait for a producer that is away, and an administrator can list and decide them."""

import contextlib
import itertools
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import cluster as e2e
import names
from console import Page, Visitor, confirm
from delivery import SOON
from transactions import COMMIT, END_TRANSACTION, ROLL_BACK, Producer

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("transactions")]

SETTINGS = {"transactionTimeOut": 100, "transactionCheckInterval": 200, "transactionCheckMax": 2}
# Several times as long as all checks take. Unit: seconds.
AWAY = 3
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def cluster():
    with names.running(consoleWriteEnable="true", raftElectionTimeoutMinMs=1000, **SETTINGS) as running:
        running.add("a", 3, raftElectionTimeoutMaxMs=1500)
        running.add("b", raftElectionTimeoutMaxMs=1500, embeddedNamesrvPort="none")
        running.await_current()
        yield running


class Shop:
    """A topic under both broker names, and a producer group of the same name."""

    def __init__(self, cluster):
        self.cluster, self.name = cluster, f"shop{next(NUMBERS)}"
        cluster.run(f"topic create {self.name} --queues 2")

    @contextlib.contextmanager
    def producer(self, broker, decision=None):
        brokers = self.cluster[broker]
        address = brokers.all_nodes[brokers.await_leader()]["address"]
        with contextlib.closing(Producer(address, self.name, lambda _: decision)) as producer:
            yield producer
            producer.connection.socket.shutdown(socket.SHUT_RDWR)
        listing = "cluster producers -o json"
        e2e.await_that("it to be gone", SOON, lambda: f'"{self.name}"' not in self.cluster.run(listing).stdout)

    def abandon(self, broker, *more):
        """Begins a transaction through a connection that is no producer's. Returns its id."""
        key = f"order-{next(NUMBERS)}"
        properties = " ".join(f"--property {one}" for one in ("TRAN_MSG=true", f"PGROUP={self.name}", *more))
        self.cluster.run(f"produce {self.name} --broker {broker} --key {key} --body paid {properties}")
        (row,) = self.listed(f"--all --key {key}")
        return row["id"]

    def give_up(self, broker):
        """Returns the id of a transaction whose producer never answers."""
        unique = self.abandon(broker)
        with self.producer(broker):
            e2e.await_that("it to be given up", SOON, lambda: self.listed(unique)[0]["state"] == "givenUp")
        return unique

    def listed(self, options=""):
        return self.cluster.result(f"transaction list --producer-group {self.name} {options}")

    def await_states(self, states):
        e2e.await_that(str(states), SOON, lambda: {row["id"]: row["state"] for row in self.listed()} == states)

    def decide(self, line, code=0):
        return {row["id"]: row["result"] for row in self.cluster.result(f"transaction {line}", code)}

    def delivered(self):
        lines = self.cluster.run(f"consume {self.name} -o json").stdout.splitlines()
        return sorted(json.loads(line)["uniqueKey"] for line in lines)

    def problems(self):
        found = json.loads(self.cluster.command("health -o json").stdout)["problems"]
        return [one for one in found if f"producer group {self.name} " in one["message"]]


@pytest.fixture
def shop(cluster):
    return Shop(cluster)


def test_a_producer_that_returns_after_all_checks_and_a_failover_is_asked(shop):
    unique, brokers = shop.abandon("a"), shop.cluster["a"]
    time.sleep(AWAY)
    leader = brokers.await_leader()
    brokers.kill(leader)
    brokers.await_leader([leader])
    brokers.restart(leader)
    time.sleep(AWAY)
    assert [(row["id"], row["state"], row["checks"]) for row in shop.listed()] == [(unique, "open", 0)]
    with shop.producer("a", COMMIT):
        shop.await_states({})
    assert shop.delivered() == [unique]


@pytest.mark.parametrize(("decision", "result"), [("commit", "committed"), ("rollback", "rolledBack")])
def test_open_and_given_up_ones_are_decided_once_under_all_broker_names(shop, decision, result):
    states = {shop.give_up(name): "givenUp" for name in "ab"} | {shop.abandon(name): "open" for name in "ab"}
    new = shop.abandon("a", "CHECK_IMMUNITY_TIME_IN_SECONDS=3600")
    shop.await_states(states)
    line = f"{decision} --topic {shop.name}"
    assert shop.decide(line) == dict.fromkeys(states)
    assert (len(shop.listed()), shop.delivered()) == (4, [])

    assert shop.decide(f"{line} --yes") == dict.fromkeys(states, result)
    assert shop.decide(f"{line} --yes") == {}
    assert "nothing was changed" in shop.cluster.run(f"transaction commit {new} {min(states)} --yes", 1).stderr
    assert [(row["id"], row["state"]) for row in shop.listed("--all")] == [(new, "new")]
    assert shop.delivered() == (sorted(states) if decision == "commit" else [])


def test_a_check_opens_a_given_up_one_again(shop):
    unique = shop.give_up("b")
    assert "raftmq transaction commit" in shop.cluster.run(f"message resend {shop.name} {unique}", 1).stderr
    assert shop.decide(f"check {unique} --yes") == {unique: "noProducer"}
    shop.await_states({unique: "open"})
    with shop.producer("b", COMMIT):
        shop.await_states({})
    assert shop.delivered() == [unique]


def test_the_command_and_a_producer_never_both_decide(shop):
    with shop.producer("a") as producer, ThreadPoolExecutor() as pool:
        patient = "CHECK_IMMUNITY_TIME_IN_SECONDS\x013600\x02"
        places = {key: producer.send_half(key, shop.name, patient) for key in range(1, 201)}
        ids = {key: f"{key:032X}" for key in places}
        command = pool.submit(shop.cluster.command, f"transaction commit {' '.join(ids.values())} --yes -o json")
        first = {"topic": shop.name, "queueId": 1}
        e2e.await_that("the first commit", SOON, lambda: producer.call(30, first)["extFields"]["offset"] != "0")
        for key in reversed(places):
            fields = producer.end_fields(places[key], key, COMMIT if key % 2 else ROLL_BACK)
            producer.call(END_TRANSACTION, fields | {"topic": shop.name})
        results = {row["id"]: row["result"] for row in json.loads(command.result().stdout)}
    assert set(results.values()) <= {"committed", "overtaken"}
    assert command.result().returncode == ("overtaken" in results.values())
    assert shop.delivered() == [ids[key] for key in places if key % 2 or results[ids[key]] == "committed"]


def test_health_and_the_metric_name_the_producer_group_until_all_are_decided(shop):
    shop.give_up("b")
    shop.abandon("a")

    def says(words):
        return [one for one in shop.problems() if words in one["message"]]

    (problem,) = e2e.await_that("the problem", SOON, lambda: says("not decided 2 transactions"))
    assert problem["reason"] == "TransactionsHang"
    assert f"raftmq transaction list --producer-group {shop.name}" in problem["advice"]
    series = [one for one, count in shop.cluster["b"].metrics("n1") if count and f'"{shop.name}"' in one]
    assert any(one.startswith("raftmq_transactions_hanging{") for one in series)
    shop.decide(f"rollback --topic {shop.name} --yes")
    e2e.await_that("its end", SOON, lambda: not shop.problems())


def test_the_console_decides_under_another_broker_name(shop):
    unique, visitor = shop.abandon("b"), Visitor(shop.cluster["a"].all_nodes["n1"]["httpAddress"])

    def links():
        found = Page(visitor.get("/waiting")).links
        return [link for link in found if f"topic={shop.name}&" in link and link.endswith("decision=commit")]

    (link,) = e2e.await_that("the row", SOON, links)
    form = Page(visitor.get(link)).forms[0]
    text, status, _ = confirm(visitor, link)
    assert (unique in text, status, visitor.send(*form)[0]) == (True, 303, 409)
    assert shop.delivered() == [unique]


def test_a_drain_names_the_command_for_the_transaction_that_it_waits_for():
    with names.running("a", "b", **SETTINGS) as cluster:
        shop = Shop(cluster)
        shop.abandon("b")
        line = f"admin drain --address {cluster['b'].all_nodes['n1']['httpAddress']}"
        e2e.await_that("the advice", SOON, lambda: "raftmq transaction list" in cluster.command(line).stdout)
