"""Everyday work with the console and the command line on a cluster of two broker names."""

import datetime
import json
import signal

import pytest

import cluster as e2e
import names
import remoting
from delivery import SOON, Client
from test_whole_cluster import WRITABLE, visit, words

pytestmark = pytest.mark.e2e

NO_ATTRIBUTES = {"name": "T", "retention_time": "", "retention_bytes": "", "dedup_window": ""}


@pytest.fixture
def cluster():
    with names.running("a", "b", **WRITABLE) as running:
        for line in ("topic create T -q 2", "group create g", "group reset g T --to earliest --yes"):
            running.run(line)
        yield running


def fill(cluster, topic="T"):
    cluster.run(f"produce {topic} --body x --count 2 --broker a")
    cluster.run(f"produce {topic} --body x --count 5 --broker b")


def messages(cluster, topic):
    return [json.loads(line) for line in cluster.run(f"consume {topic} -o json").stdout.splitlines()]


def test_the_pages_of_topics_and_groups_cover_all_names(cluster):
    fill(cluster)
    cluster.run("topic create OnlyThere -q 3 --broker b")
    visitor = visit(cluster)
    assert "Kept 7 " in (page := words(visitor.get("/topic?name=T")))
    assert "Stored so far 7 Queues 4 " in page
    assert "Group Lag g 7 " in page
    assert "Topic Queues Lag T 4 7 " in words(visitor.get("/group?name=g"))
    assert "OnlyThere 0 0 3 " in words(visitor.get("/topics"))
    assert visitor.send("/topic/send", {"name": "OnlyThere", "body": "hello"})[0] == 303
    assert "Kept 1 " in words(visitor.get("/topic?name=OnlyThere"))
    cluster.kill("b")
    for path in ("/", "/topics", "/topic?name=T", "/group?name=g"):
        assert "b is not included: it is down" in words(visitor.get(path)), path
    assert visitor.ask("GET", "/topic?name=OnlyThere")[0] == 503


def test_top_says_which_broker_name_a_lag_lacks(cluster):
    def lag():
        done = cluster.run("top -o json")
        (row,) = json.loads(done.stdout)["groups"]
        return row["lag"], row.get("missingBrokers"), "broker name b is down" in done.stderr

    fill(cluster)
    assert lag() == (7, None, False)
    cluster["b"].signal(["n1"], signal.SIGSTOP)
    while_it_hangs = lag()
    cluster.kill("b")
    assert while_it_hangs == lag() == (2, ["b"], True)


def test_the_console_edits_retention_and_deduplication_and_purges(cluster):
    fill(cluster)
    visitor = visit(cluster)
    wanted = {"retention_time": "14d", "dedup_window": "2m"}
    assert visitor.send("/topic/attributes", NO_ATTRIBUTES | wanted | {"accept_loss": "true"})[0] == 303
    stored = {"retention.time": "14d", "dedup.window": "2m"}
    assert [cluster.config(name, "T")["attributes"] for name in "ab"] == [stored, stored]
    status, page = visitor.send("/topic/attributes", NO_ATTRIBUTES | {"retention_time": "1s"})
    assert (status, "accept.loss" in page) == (409, True)
    assert visitor.send("/topic/attributes", NO_ATTRIBUTES | {"retention_time": "1d,+message.type=FIFO"})[0] == 400
    assert visitor.send("/topic/attributes", NO_ATTRIBUTES | {"accept_loss": "true"})[0] == 303
    assert [cluster.config(name, "T")["attributes"] for name in "ab"] == [{}, {}]
    assert "a deletes 2 messages. b deletes 5 messages." in words(visitor.get("/topic/purge?name=T"))
    assert "b deletes 0 messages." in words(visitor.get("/topic/purge?name=T&before=2020-01-01+00:00"))
    cluster.kill("b")
    assert visitor.send("/topic/purge", {"name": "T"})[0] == 400
    cluster.start("b")
    assert len(messages(cluster, "T")) == 7
    assert visitor.send("/topic/purge", {"name": "T"})[0] == 303
    assert messages(cluster, "T") == []


def test_the_console_shrinks_no_name_unseen_and_takes_a_resize_back(cluster):
    visitor, form = visit(cluster), {"name": "T", "perm": 6, "read_queues": 4, "write_queues": 4}
    assert "b: read queues 2 -> 8" in cluster.run("topic update T --queues 8 --broker b").stderr
    assert "b has 8 queues" in visitor.send("/topic/put", form)[1]
    assert cluster.config("b", "T")["readQueueNums"] == 8
    for line in ("topic create F --type fifo -q 4", "group reset g F --to earliest --yes", "produce F -m k --body x"):
        cluster.run(line)
    form["name"] = "F"
    assert visitor.send("/topic/put", form | {"read_queues": 2, "write_queues": 2})[1].endswith("topic-resizing")
    assert "is being resized" in words(visitor.get("/topic?name=F"))
    assert visitor.send("/topic/put", form)[1].endswith("topic-put")
    e2e.await_that("the resize to end", SOON, lambda: not cluster.catalog()["resizes"])
    assert cluster.queues("F") == "a:4 b:4"


def test_the_console_searches_from_a_time(cluster):
    cluster.run("produce T --body early --broker b")
    (first,) = messages(cluster, "T")
    after = datetime.datetime.fromisoformat(first["stored"]).replace(microsecond=0) + datetime.timedelta(seconds=1)
    e2e.await_that("the next second", SOON, lambda: datetime.datetime.now(datetime.UTC) > after)
    cluster.run("produce T --body lately --broker b")
    page = words(visit(cluster).get(f"/messages?topic=T&from={after:%Y-%m-%dT%H:%M:%S}"))
    assert ("lately" in page, "early" in page) == (True, False)


def test_dead_letters_are_exported_whole_and_count_as_redriven_when_resent(cluster):
    cluster.run("produce T --body x --count 120 --key k")
    cluster.run("consume T --group g --dead-letter")
    e2e.await_that("their route", SOON, lambda: len(cluster.queues("%DLQ%g").split()) == 2)
    dead, visitor = messages(cluster, "%DLQ%g"), visit(cluster)
    line = f"message resend %DLQ%g {dead[0]['messageId']} --group g"
    (sent,) = cluster.result(line)
    assert cluster.result(f"message show %RETRY%g {sent['messageId']}")["uniqueKey"] == dead[0]["uniqueKey"]
    again = cluster.run(f"{line} -o json")
    (copy,) = json.loads(again.stdout)
    assert "was sent before" in again.stderr
    assert [one["messageId"] for one in messages(cluster, "%RETRY%g")] == [sent["messageId"], copy["messageId"]]
    assert sum(row["left"] for row in cluster.result("group redrive g")) == 119
    lines = visitor.get("/dead-letters/export?group=g").splitlines()
    exported = {row["messageId"]: row for row in map(json.loads, lines)}
    assert len(exported) == len(dead) == 120
    for message in dead:
        row = exported[message["messageId"]]
        assert (row.pop("originTopic"), row.pop("redriven")) == ("T", message is dead[0])
        assert row.items() <= message.items()
    cluster.kill("b")
    assert visitor.ask("GET", "/dead-letters/export?group=g")[0] == 503


def test_a_dead_letter_is_resent_with_a_warning_if_the_broker_declines_to_redrive_it(cluster):
    cluster.run("produce T --body x --broker a")
    cluster.run("consume T --group g --dead-letter")
    e2e.await_that("its route", SOON, lambda: cluster.queues("%DLQ%g"))
    (dead,) = messages(cluster, "%DLQ%g")
    with Client(cluster["a"]) as client:
        client.topic("%RETRY%g")
        e2e.await_that("the route of the retries", SOON, lambda: cluster.queues("%RETRY%g"))
        client.heartbeat("g", ["T"], model="BROADCASTING")
        done = cluster.run(f"message resend %DLQ%g {dead['messageId']} --group g")
    assert "does not count as redriven" in done.stderr
    assert "broadcast" in done.stderr
    assert [one["uniqueKey"] for one in messages(cluster, "%RETRY%g")] == [dead["uniqueKey"]]


def test_produce_keeps_a_key_or_a_message_group_in_one_queue(cluster):
    assert "dedup.window none -> 2m" in cluster.run("topic update T --attribute dedup.window=2m").stderr
    for _ in range(8):
        cluster.run("produce T --property DEDUP_KEY=payment-1 --body paid")
        cluster.run("produce T --message-group customer-4 --body ordered")
    stored = messages(cluster, "T")
    assert [one["body"] for one in stored].count("paid") == 1
    ordered = [one for one in stored if one["properties"].get("__SHARDINGKEY") == "customer-4"]
    assert (len(ordered), len({(one["broker"], one["queue"]) for one in ordered})) == (8, 1)


def test_no_key_moves_and_no_queue_is_hidden_while_a_name_is_down(cluster):
    cluster.run("topic create F --type fifo -q 1")
    cluster.run("topic create OnlyThere --type fifo -q 2 --broker b")
    cluster.run("topic update T --queues 8 --broker b")
    keys = {json.loads(cluster.run(f"produce F -m {key} --body x -o json").stdout)["broker"]: key for key in "12"}
    cluster.kill("b")
    assert cluster.run(f"produce F -m {keys['a']} --body x").stdout.startswith("a queue 0")
    cluster.run(f"produce F -m {keys['b']} --body x", 1)
    visitor, form = visit(cluster), {"perm": 6, "read_queues": 4, "write_queues": 4}
    for topic in ("T", "OnlyThere"):
        assert "b is not included" in visitor.send("/topic/put", form | {"name": topic})[1]
    cluster.start("b")
    cluster.await_current()
    assert [cluster.config("b", topic)["readQueueNums"] for topic in ("T", "OnlyThere")] == [8, 2]


def test_a_name_that_lacks_a_topic_asks_for_consent_to_a_shorter_retention(cluster):
    cluster.run("topic create OnlyThere -q 1 --broker b")
    cluster.await_current()
    with Client(cluster["a"]) as client, pytest.raises(remoting.Failed, match=r"accept\.loss"):
        client.topic("OnlyThere", attributes="+retention.time=1h")
    assert "retention.time" not in cluster.config("b", "OnlyThere")["attributes"]
