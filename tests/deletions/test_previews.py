"""Whatever deletes, skips or hides messages says beforehand which consumer groups lose how many."""

import json
import time

import pytest

import cluster as e2e
import names
import remoting
from delivery import SOON, Client, bodies, gather
from test_whole_cluster import WRITABLE, visit, words

pytestmark = pytest.mark.e2e

BODY = "x" * 2000
LOSSES = "8 for group audit, 6 for group billing"


@pytest.fixture(scope="module")
def cluster():
    with names.running("a", "b", **WRITABLE) as running:
        for group in ("billing", "audit"):
            running.run(f"group create {group}")
        yield running


@pytest.fixture
def topic(cluster, request):
    """It has one message in each of four queues of both names. The group billing has consumed those in the last."""
    name = request.node.name[:60].replace("[", "_").replace("]", "")
    cluster.run(f"topic create {name} -q 4")
    for group in ("billing", "audit"):
        cluster.run(f"group reset {group} {name} --to earliest --yes")
    for broker in "ab":
        with Client(cluster[broker]) as client:
            for queue in range(4):
                client.send(name, BODY.encode(), queueId=queue)
            client.commit_as_tool("billing", name, 1, 3)
    yield name
    cluster.run(f"topic delete {name} --yes")


def queues(cluster, topic):
    configs = [cluster.config(name, topic) for name in "ab"]
    return {(config["readQueueNums"], config["writeQueueNums"]) for config in configs}


def hidden(cluster):
    problems = json.loads(cluster.command("health -o json").stdout)["problems"]
    return sorted(problem["message"] for problem in problems if problem["reason"] == "MessagesHidden")


def test_each_preview_names_the_groups(cluster, topic):
    for line in (f"topic purge {topic}", f"topic delete {topic}"):
        assert LOSSES in cluster.run(line).stderr, line
    assert cluster.result(f"topic delete {topic}")[0]["losses"] == [
        {"group": "audit", "messages": 8},
        {"group": "billing", "messages": 6},
    ]
    assert "warning" not in cluster.run(f"topic purge {topic} --before 1h").stderr
    time.sleep(1.1)
    for attribute in ("retention.time=1s", "retention.bytes=1KiB"):
        assert LOSSES in cluster.run(f"topic update {topic} --attribute {attribute}", 1).stderr, attribute
    assert "skipped: 6 for group billing" in cluster.run(f"group reset billing {topic} --to latest").stderr
    assert "skipped" not in cluster.run(f"group reset billing {topic} --to earliest").stderr
    assert "skipped: 2 for group audit" in cluster.run(f"group clone-offsets billing audit -t {topic}").stderr
    unread = "group update billing --attribute retention.unread"
    assert "has 3 unconsumed messages at a" in cluster.run(f"{unread}=6d").stderr
    assert "warning" not in cluster.run(f"{unread}=7d").stderr
    assert "has 3 unconsumed messages at a" in cluster.run(f"{unread}=7m").stderr
    assert "given up: 6 for group billing" in cluster.run("group delete billing").stderr
    visitor = visit(cluster)
    for path in (f"/topic/purge?name={topic}", f"/topic?name={topic}"):
        assert LOSSES in words(visitor.get(path)), path
    assert "It gives up 6 unconsumed messages." in words(visitor.get("/group/delete?name=billing"))


@pytest.mark.parametrize("way", ["command", "console"])
def test_surplus_queues_stay_readable_until_they_are_consumed(cluster, topic, way):
    def shrink():
        if way == "command":
            return "stay readable" in cluster.run(f"topic update {topic} --queues 2").stderr
        form = {"name": topic, "perm": 6, "read_queues": 2, "write_queues": 2}
        return visit(cluster).send("/topic/put", form)[1].endswith("topic-put-readable")

    assert (shrink(), queues(cluster, topic)) == (True, {(4, 2)})
    assert cluster.run(f"consume {topic} -g audit").stdout.split() == [BODY] * 8
    assert (shrink(), queues(cluster, topic)) == (True, {(3, 2)})
    assert cluster.run(f"consume {topic} -g billing").stdout.split() == [BODY] * 6
    assert (shrink(), queues(cluster, topic)) == (False, {(2, 2)})


def test_the_broker_keeps_surplus_queues_readable_for_the_request_of_mqadmin(cluster, topic):
    def shrink():
        for name in "ab":
            with Client(cluster[name]) as client:
                client.topic(topic, 2)
        return queues(cluster, topic)

    assert shrink() == {(4, 2)}
    assert cluster.run(f"consume {topic} -g audit").stdout.split() == [BODY] * 8
    assert shrink() == {(3, 2)}
    assert cluster.run(f"consume {topic} -g billing").stdout.split() == [BODY] * 6
    assert shrink() == {(2, 2)}


def test_an_explicit_number_hides_queues_without_a_catalog_too(cluster):
    """The topics of retries are in no catalog."""
    cluster.run("topic create %RETRY%audit -q 2 --broker a")
    with Client(cluster["a"]) as client:
        client.send("%RETRY%audit", b"waits", queueId=1)
    cluster.run("topic update %RETRY%audit --read-queues 1 --broker a")
    assert cluster.config("a", "%RETRY%audit")["readQueueNums"] == 1


def test_surplus_queues_wait_for_the_first_group(cluster):
    cluster.run("topic create early -q 4")
    with Client(cluster["a"]) as client:
        client.send("early", b"waits", queueId=2)
    assert "no group has read them" in cluster.run("topic update early --queues 1").stderr
    assert queues(cluster, "early") == {(3, 1)}
    assert cluster.run("consume early -g audit").stdout.split() == ["waits"]
    cluster.run("topic update early --queues 1")
    assert queues(cluster, "early") == {(1, 1)}


def test_health_shows_what_an_explicit_number_hides(cluster, topic):
    warning = cluster.run(f"topic update {topic} --read-queues 2 --write-queues 2").stderr
    assert "4 for group audit, 2 for group billing" in warning
    expected = [
        f"group {group} cannot get {count} unread messages of {topic}, in queues that are no longer readable"
        for group, count in (("audit", 4), ("billing", 2))
    ]
    e2e.await_that("the problem", SOON, lambda: hidden(cluster) == expected)
    assert LOSSES in cluster.run(f"topic delete {topic}").stderr
    cluster.run(f"topic update {topic} --read-queues 4")
    e2e.await_that("its end", SOON, lambda: not hidden(cluster))


def test_times_are_understood_as_people_type_them(cluster, topic):
    def purged(before):
        return sum(row["messages"] for row in cluster.result(f"topic purge {topic} --before {before}"))

    now = int(time.time())
    assert purged(time.strftime("%Y%m%d%H%M%S", time.gmtime(now - 86400))) == 0
    assert (purged(now - 3600), purged(now + 5), purged((now + 5) * 1000)) == (0, 8, 8)
    assert "UTC, 2 h ago." in cluster.run(f"topic purge {topic} --before {now - 7300}").stderr
    in_china = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(now + 5 * 3600))
    for line in (f"topic purge {topic} --before", f"group reset billing {topic} --to"):
        assert "add your zone" in cluster.run(f"{line} {in_china} --yes", 2).stderr
    assert purged(f"{in_china}+08:00") == 0
    by_the_hour = time.strftime("%Y%m%d%H", time.gmtime(now))
    assert "still to come" in cluster.run(f"topic purge {topic} --before {by_the_hour} --yes", 2).stderr
    visitor = visit(cluster)
    assert visitor.send("/topic/purge", {"name": topic, "before": in_china})[0] == 400
    reset = {"group": "billing", "topic": topic, "to": "time", "time": in_china}
    assert visitor.send("/group/reset", reset)[0] == 400
    assert " days ago." in words(visitor.get(f"/topic/purge?name={topic}&before=2020-01-01+00:00"))
    assert len(cluster.run(f"consume {topic}").stdout.split()) == 8


def test_a_deletion_says_that_it_reaches_a_name_that_is_down(cluster, topic):
    cluster.await_current()
    cluster.kill("b")
    done = cluster.run(f"topic delete {topic} -o json")
    cluster.start("b")
    e2e.await_that("its route", SOON, lambda: "b:" in cluster.queues(topic))
    assert "are deleted too when it returns" in done.stderr
    assert json.loads(done.stdout)[0]["losses"] is None


def test_no_way_takes_the_retries_of_another_group(cluster):
    """The topic is named like the retry topic of a group order_pay."""
    retry = "%RETRY%order_pay"
    for line in ("topic create pay -q 1", "group create order", "group reset order pay --to earliest --yes"):
        cluster.run(line)
    with Client(cluster["a"]) as client:
        client.send("pay", b"invoice")
        gather(1, lambda: client.pop("order", "pay", invisible_ms=1_000))
        e2e.await_that("the retry topic", SOON, lambda: cluster.config("a", retry))
        e2e.await_that("the retry", SOON, lambda: remoting.queue_bounds(client.node["address"], retry, 0)[1])
        e2e.await_that("its route", SOON, lambda: cluster.queues(retry))
        changes = ("--attribute retention.time=1s --yes", "--attribute retention.bytes=1KiB --yes", "--perm w")
        lines = [f"topic {verb} {retry} --yes" for verb in ("purge", "delete")]
        lines += [f"topic update {retry} {change}" for change in (*changes, "--read-queues 0")]
        for line in lines:
            assert "that group order has not consumed yet" in cluster.run(line, 1).stderr, line
        assert "1 for group order" in cluster.run("topic delete pay").stderr
        assert bodies(gather(1, lambda: client.pop("order", "pay"))) == [b"invoice"]
