"""Broker names without a catalog: commands say which one they missed, and the keys of ordered topics stay put."""

import contextlib
import json
import pathlib
import signal
import time

import pytest

import cluster as e2e
import configured
import delivery
import imported
import messaging
import remoting
from configured import ROOT
from delivery import SOON, Client

pytestmark = pytest.mark.e2e

LIST_NAMES = 0x5273
FIFO = {"attributes": "+message.type=FIFO"}


@contextlib.contextmanager
def two_names(members=1, **settings):
    """Yields name "a", which has the name server, and "b", once they have met."""
    with configured.running_brokers(settings | {"brokerName": "a"}, imported.without_catalog, count=1) as first:
        settings |= {"brokerName": "b", "namesrvAddr": first.name_server()}
        with configured.running_brokers(settings, count=members) as second:
            with Client(first) as client:
                e2e.await_that("them to meet", SOON, lambda: client.ok(LIST_NAMES, {})[0]["brokerNames"])
            yield first, second


def run(brokers, line, code=0):
    done = delivery.command(brokers, *line.split())
    assert done.returncode == code, (line, done.stdout, done.stderr)
    return done


def route(brokers, topic, language="JAVA"):
    with remoting.Connection(brokers.name_server()) as names:
        names.write(remoting.GET_ROUTE, {"topic": topic, "acceptStandardJsonOnly": "true"}, language=language)
        return json.loads(names.answer()[1] or "{}")


def queues(brokers, topic, language="JAVA"):
    """Returns the queues over which a producer spreads keys, by broker name."""
    found = route(brokers, topic, language)
    if language == "JAVA" and (fixed := found.get("orderTopicConf")):
        return [(name, int(count)) for name, count in (part.split(":") for part in fixed.split(";"))]
    led = {broker["brokerName"] for broker in found.get("brokerDatas", []) if "0" in broker["brokerAddrs"]}
    writable = [data for data in found.get("queueDatas", []) if data["perm"] & 2 and data["brokerName"] in led]
    return [(data["brokerName"], data["writeQueueNums"]) for data in writable]


def spread(names, topic, **fields):
    for brokers in names:
        with Client(brokers) as client:
            client.topic(topic, 4, **fields)
    e2e.await_that("the route", SOON, lambda: len(queues(names[0], topic)) == 2)
    return [("a", 4), ("b", 4)]


def await_others(brokers, state, count):
    series = f'raftmq_other_broker_names{{state="{state}"}}'
    e2e.await_that(series, 2 * SOON, lambda: dict(brokers.metrics("n1")).get(series) == count)


def await_gone(brokers):
    e2e.await_that("b to be dropped", SOON, lambda: "down" in delivery.command(brokers, "topic", "list").stderr)


def test_a_change_fails_while_a_name_is_down_until_that_is_forgotten():
    with two_names(**configured.SECURED) as (first, second):
        for line in ("topic create T", "group create g", "user create leaver"):
            run(first, line)
        second.kill("n1")
        await_gone(first)
        assert "broker name b is down" in run(first, "group list").stderr
        changes = ("topic create U", "topic update T --queues 2", "group create h", "group update g --retries 3")
        changes += ("group mode g T pop", "group delete h --yes", "topic delete U --yes", "user disable leaver")
        changes += ("acl grant leaver --producer --topic T", "cluster clean --yes")
        for line in changes:
            assert "cluster forget b" in run(first, line, 1).stderr, line
        outcome = json.loads(run(first, "user delete leaver --yes -o json", 1).stdout)
        assert (outcome["changed"], list(outcome["failed"])) == (["a"], ["b"])
        run(first, "topic create V --broker a")

        second.start()
        e2e.await_that("b", SOON, lambda: "b" in delivery.command(first, "user", "list").stdout.split())
        await_others(second, "other_users", 1)
        rows = json.loads(run(first, "cluster diff -o json", 1).stdout)
        at_b = {(row["kind"], row["name"]): row["settings"] for row in rows if row["brokers"] == ["b"]}
        assert at_b == {
            ("group", "g"): {"retryMaxTimes": 16},
            ("topic", "T"): {"readQueueNums": 8, "writeQueueNums": 8},
            ("topic", "V"): None,
            ("user", "leaver"): {},
        }
        assert "is running" in run(first, "cluster forget b --yes", 1).stderr

        second.kill("n1")
        await_gone(first)
        assert "nobody knows" in run(first, "cluster forget c --yes", 1).stderr
        run(first, "cluster forget b")
        run(first, "group create k", 1)
        run(first, "cluster forget b --yes")
        assert not run(first, "group create m").stderr


def test_a_name_that_does_not_answer_is_not_taken_for_one_that_misses_nobody():
    with two_names() as (first, second):
        spread((first, second), "both")
        with Client(first) as client:
            client.topic("here")
            client.await_route("here")
        second.signal(["n1"], signal.SIGSTOP)
        try:
            assert "b has not told" in run(first, "topic update here --queues 2").stderr
        finally:
            second.signal(["n1"], signal.SIGCONT)


def test_a_copy_names_the_missing_users_and_then_brings_their_rules(tmp_path):
    with two_names(**configured.SECURED) as (first, second):
        with Client(first) as client:
            client.topic("T")
            shop = remoting.create_user(client.node["address"], "shop", "s" * 24, {"Topic:T": "Pub"}, credentials=ROOT)
        assert "raftmq user create shop --broker b" in run(first, "cluster copy a b", 1).stdout
        (tmp_path / "secret").write_text(shop[1])
        run(first, f"user create shop --broker b --new-secret-file {tmp_path}/secret")
        run(first, "user disable shop --broker a")
        assert "is disabled" in run(first, "cluster copy a b", 1).stdout
        run(first, "user enable shop")
        run(first, "cluster copy a b")
        with Client(second, shop) as client:
            client.send("T", b"order")
        run(first, "cluster diff")
        second.kill("n1")
        second.start()
        # A new leader looks within a second.
        time.sleep(3)
        await_others(second, "other_users", 0)


def test_the_queues_of_an_ordered_topic_stay_during_an_election():
    with two_names(members=3) as (first, second):
        wanted = spread((first, second), "T", **FIFO)
        old = second.await_leader()
        # Without a quorum, the election lasts as long as the test needs.
        second.kill(old, next(name for name in second.all_nodes if name != old))
        e2e.await_that("the leader to be dropped", SOON, lambda: route(first, "T").get("orderTopicConf"))
        assert queues(first, "T") == queues(first, "T", "GO") == wanted


def test_the_keys_of_an_ordered_topic_stay_while_a_name_is_down():
    def send(client, key):
        request = {"messages": [messaging.message("T", key.encode(), message_type="FIFO", message_group=key)]}
        return messaging.code(client.call("SendMessage", timeout=1, **request)) == "OK"

    with two_names() as (first, second):
        spread((first, second), "plain")
        wanted, keys = spread((first, second), "T", **FIFO), [f"key{number}" for number in range(8)]
        spread((first, second), "flagged", order="true")
        with messaging.Client(first.all_nodes["n1"]["grpcAddress"]) as client:
            assert all(send(client, key) for key in keys)
        with Client(first) as client:
            at_a = {one.body.decode() for queue_id in range(4) for one in client.pull("reader", "T", 0, queue_id)}
        assert 0 < len(at_a) < len(keys)
        second.kill("n1")
        await_gone(first)
        assert queues(first, "plain") == [("a", 4)]
        assert queues(first, "T") == queues(first, "T", "GO") == queues(first, "flagged") == wanted

        # Neither the name server nor the gRPC entry has seen b after this restart.
        folder = pathlib.Path(first.all_nodes["n1"]["dataDir"])
        is_saved = lambda: any("flagged" in file.read_text() for file in folder.rglob("ordered-topics-*.json"))  # noqa: E731
        e2e.await_that("the file", SOON, is_saved)
        first.kill("n1")
        first.start()
        e2e.await_that("the route", SOON, lambda: route(first, "T"))
        assert queues(first, "T") == queues(first, "T", "GO") == wanted
        with messaging.Client(first.all_nodes["n1"]["grpcAddress"]) as client:
            assert {key for key in keys if send(client, key)} == at_a

        await_others(first, "down", 1)
        run(first, "cluster forget b --yes")
        await_others(first, "down", 0)
        assert queues(first, "T") == queues(first, "T", "GO") == [("a", 4)]


@pytest.mark.release
def test_a_name_that_was_drained_is_not_missed_although_its_leader_stops_first():
    with two_names(members=3) as (first, second):
        spread((first, second), "T", **FIFO)
        leader = second.await_leader()
        address = f"--address {second.all_nodes[leader]['httpAddress']}"
        run(first, f"admin drain --notice 1s {address}")
        e2e.await_that("the drain", 3 * SOON, lambda: ", drained" in run(first, f"status {address}").stdout)
        second.kill(leader)
        second.await_leader()
        # The new leader's first round begins after a second.
        time.sleep(3)
        second.stop()
        e2e.await_that("b to be dropped", SOON, lambda: len(route(first, "T")["brokerDatas"]) == 1)
        assert queues(first, "T") == [("a", 4)]
        assert not run(first, "group create g").stderr
