"""Lanes with raw consumers: who gets a message, what is refused, and what the commands and the console say."""

import http.client
import json
import re
import signal

import pytest

import cluster as e2e
import configured
import names
import remoting
from delivery import SOON, Client, bodies, gather, queue
from test_whole_cluster import visit, words

pytestmark = pytest.mark.e2e

OPEN = "lane open g gray --mark env=gray"
GRAY = {"env": "gray"}
DELAYS = {"messageDelayLevel": "1s 1s 1s 1s"}


def send(client, body, properties=None, topic="T"):
    assert client.try_send(topic, body, properties)["code"] == remoting.SUCCESS


def prepare(cluster, name="a"):
    """Returns a member of the group `g`, which has begun the topic `T`."""
    cluster.run("topic create T --queues 1")
    cluster.run("group create g")
    client = Client(cluster[name])
    client.heartbeat("g", ["T"])
    client.commit("g", "T", 0)
    return client


def lane(cluster):
    return next(iter(cluster.result("lane list")), None)


def await_end(cluster):
    e2e.await_that("the end of the lane", SOON, lambda: lane(cluster) is None)


def findings(cluster):
    report = json.loads(cluster.command("health -o json").stdout)
    return {one["reason"] for one in report["problems"] + report.get("notes", [])}


@pytest.mark.parametrize("way", ["pull", "pop"])
def test_a_marked_message_belongs_to_the_lane_only_while_that_is_open(way):
    with names.running("a") as cluster, prepare(cluster) as client:
        send(client, b"before", GRAY)
        cluster.run(OPEN)
        for body, properties in [(b"marked", GRAY), (b"plain", {}), (b"other", {"env": "blue"})]:
            send(client, body, properties)
        cluster.run("lane close gray")
        send(client, b"after", GRAY)
        assert (lane(cluster)["messages"], lane(cluster)["baseBehind"]) == (1, ["T"])

        read = getattr(client, way)
        assert bodies(read("gray", "T")) == [b"marked"]
        assert bodies(read("g", "T")) == [b"after", b"before", b"other", b"plain"]


def test_a_closed_lane_ends_after_its_base_and_can_open_again():
    with names.running("a", "b") as cluster, prepare(cluster) as client:
        cluster.run(OPEN)
        e2e.await_that("the note", SOON, lambda: "LaneOpen" in findings(cluster))
        cluster.run("health")
        send(client, b"first", GRAY)
        cluster.run("lane close gray")
        client.commit("gray", "T", 1)
        for line in [OPEN, "group delete gray --yes", "group delete g --yes"]:
            assert "has not ended" in cluster.run(line, 1).stderr
        assert client.pull("g", "T") == []

        client.commit("g", "T", 1)
        await_end(cluster)
        send(client, b"between", GRAY)
        assert not cluster.result("group show gray")["enabled"]
        assert cluster.result("group lag gray")["lag"] == 0
        assert "has ended" in cluster.run("group update gray --enabled true", 1).stderr
        assert cluster.result("lane remove gray --yes")["removed"]
        with Client(cluster["a"]) as canary:
            canary.heartbeat("gray", ["T"])
            assert "Stop its consumers" in cluster.run("group delete gray --yes", 1).stderr

        cluster.run(OPEN)
        send(client, b"second", GRAY)
        assert client.offset("gray", "T") == 2
        assert bodies(client.pull("gray", "T")) == [b"second"]


def test_a_removal_hands_over_messages_retries_and_dead_letters_once():
    with names.running("a", **DELAYS) as cluster, prepare(cluster) as client:
        cluster.run(OPEN)
        for body in [b"done", b"retried", b"dead", b"waiting"]:
            send(client, body, GRAY)
            send(client, b"plain")
        _, retried, dead, _ = client.pull("gray", "T")
        client.send_back("gray", retried)
        client.send_back("gray", dead, delay_level=-1)
        client.commit("gray", "T", 5)

        removal = cluster.result("lane remove gray --yes")
        assert (removal["messages"], removal["deadLetters"], removal["removed"]) == (2, 1, True)
        # The canary has not noticed yet.
        client.commit("gray", "T", 1)
        assert cluster.result("lane remove gray --yes")["messages"] == 0
        handed = client.pull("g", "%RETRY%g")
        assert bodies(handed) == [b"retried", b"waiting"]
        assert {message.properties["RETRY_TOPIC"] for message in handed} == {"T"}
        assert cluster.run("consume %DLQ%g").stdout.split() == ["dead"]


def test_a_base_that_pops_gets_what_a_canary_has_popped_and_left():
    with names.running("a") as cluster, prepare(cluster) as client:
        cluster.run(OPEN)
        send(client, b"popped", GRAY)
        assert bodies(client.pop("gray", "T", invisible_ms=5_000)) == [b"popped"]
        unfinished = cluster.result("lane remove gray --yes --wait 0", 1)
        assert (unfinished["pending"], unfinished["removed"]) == (1, False)
        assert cluster.result("lane remove gray --yes")["messages"] == 1
        assert bodies(gather(1, lambda: client.pop("g", "T"))) == [b"popped"]
        await_end(cluster)


def test_a_removal_needs_the_filters_of_the_base_and_counts_what_they_reject():
    with names.running("a") as cluster:
        with prepare(cluster) as client:
            cluster.run(OPEN)
            send(client, b"old", GRAY | {"TAGS": "A"})
            send(client, b"new", GRAY | {"TAGS": "B"})
        e2e.await_that("the base to leave", SOON, lambda: not cluster.result("group show g")["members"])
        assert "Start its consumers" in cluster.run("lane remove gray --yes", 1).stderr
        assert lane(cluster)["state"] == "open"

        with Client(cluster["a"]) as client:
            subscription = {"topic": "T", "subString": "A", "subVersion": 2}
            member = {"groupName": "g", "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription]}
            client.ok(remoting.HEART_BEAT, {}, json.dumps({"clientID": "old", "consumerDataSet": [member]}).encode())
            for line in ["lane remove gray", "lane remove gray --yes"]:
                removal = cluster.result(line)
                assert (removal["messages"], removal["unwanted"]) == (1, 1)
            assert bodies(client.pull("g", "%RETRY%g")) == [b"old"]


def test_a_removal_names_the_way_past_a_topic_that_the_base_has_dropped():
    with names.running("a") as cluster, prepare(cluster) as client:
        cluster.run("topic create Old --queues 1")
        client.commit("g", "Old", 0)
        cluster.run(OPEN)
        for topic in ["T", "Old"]:
            send(client, b"marked", GRAY, topic)
        assert "`raftmq group delete-offsets g Old`" in cluster.run("lane remove gray --yes", 1).stderr
        cluster.run("group delete-offsets g Old --yes")
        assert cluster.result("lane remove gray --yes")["removed"]
        assert bodies(client.pull("g", "%RETRY%g")) == [b"marked"]


def test_lag_traces_and_the_console_agree_on_the_owner():
    with names.running("a") as cluster, prepare(cluster) as client:
        send(client, b"before")
        cluster.run(OPEN)
        client.send("T", b"plain", b"plain")
        client.await_lag("gray", 0)
        send(client, b"marked", GRAY | {"KEYS": "k"})
        client.await_lag("gray", 1)
        assert cluster.result("topic delete T")[0]["losses"][-1] == {"group": "gray", "messages": 1}

        def outcomes():
            traces = json.loads(cluster.command("message trace T k -o json").stdout or "[]")
            return {one["group"]: one["text"] for trace in traces for one in trace["outcomes"]}

        assert e2e.await_that("the trace", SOON, outcomes)["g"] == "It belongs to the lane gray."
        assert "No consumer" in outcomes()["gray"]
        for path, shown in [("/groups", "lane of g"), ("/group?name=gray", "env=gray"), ("/group?name=g", ">gray<")]:
            connection = http.client.HTTPConnection(client.node["httpAddress"], timeout=SOON)
            connection.request("GET", path)
            assert shown in connection.getresponse().read().decode()


def test_a_lane_and_its_base_count_their_own_messages_while_that_is_cheap():
    with names.running("a") as cluster, prepare(cluster) as client:
        cluster.run(OPEN)
        for _ in range(2):
            send(client, b"marked", GRAY)
        client.send("T", *[b"plain"] * 20)

        def lag(group):
            return re.search(r"Lag (at most )?[\d,]+", words(visit(cluster).get(f"/group?name={group}")))[0]

        for line in ("topic purge T", "topic delete T"):
            assert "20 for group g, 2 for group gray" in cluster.run(line).stderr
        assert (lag("g"), lag("gray")) == ("Lag 20", "Lag 2")
        client.send("T", *[bytes(1 << 20)] * 9)
        assert "at most 31 for group g, at most 31 for group gray" in cluster.run("topic purge T").stderr
        assert lag("gray") == "Lag at most 31"


def test_what_cannot_work_is_refused_with_its_reason():
    with names.running("a") as cluster, prepare(cluster) as client:
        cluster.run("topic create Ordered --type fifo --queues 1")
        cluster.run("group create orderly --orderly true")
        for group in ["keys", "casting", "shipping"]:
            cluster.run(f"group create {group}")
        client.commit("keys", "Ordered", 0)
        client.commit("shipping", "T", 0)
        client.heartbeat("casting", ["T"], model="BROADCASTING")
        assert "broadcast" in cluster.run("lane open casting gray --mark env=gray", 1).stderr
        for line, reason in [
            ("orderly gray --mark env=gray", "in order"),
            ("keys gray --mark env=gray", "the ordered topic Ordered"),
            ("missing gray --mark env=gray", "there is no group missing"),
            ("missing g --mark env=gray", "there is no group missing"),
            ("g shipping --mark env=gray", "--force"),
            ("g gray --mark env=a,b", "a mark is"),
        ]:
            assert reason in cluster.run(f"lane open {line}", 1).stderr
        assert "--force" in cluster.run("group update g --attribute lane.shipping=env:gray", 1).stderr
        assert "there is no lane g" in cluster.run("lane close g", 1).stderr
        assert lane(cluster) is None

        cluster.run("lane open g shipping --mark env=gray --force")
        assert "owed the topics" in cluster.run("group delete-offsets shipping T --yes", 1).stderr


def test_a_lane_opens_only_if_every_broker_name_can_follow():
    with names.running("a") as cluster, prepare(cluster):
        cluster.add("b", raftFeatureLevelMax=19)
        cluster.await_current()
        assert "feature level 20" in cluster.run(OPEN, 1).stderr
        cluster.kill("b")
        assert "Nothing was changed" in cluster.run(OPEN, 1).stderr
        assert "lane.gray" not in cluster.result("group show g")["attributes"]


def test_a_broker_name_that_joins_follows_an_open_lane_and_gives_a_closed_one_nothing():
    with names.running("a") as cluster, prepare(cluster) as client:
        cluster.run("lane open g blue --mark env=blue")
        cluster.run(OPEN)
        send(client, b"holds the lane", {"env": "blue"})
        cluster.run("lane close blue")
        cluster.add("b")
        cluster.await_current()
        with Client(cluster["b"]) as other:
            send(other, b"gray", GRAY)
            send(other, b"blue", {"env": "blue"})
            assert [bodies(other.pull(group, "T")) for group in ["g", "gray", "blue"]] == [[b"blue"], [b"gray"], []]


def test_a_broker_name_that_starts_without_a_name_server_is_not_listed_before_it_has_the_lanes():
    with names.running("a") as cluster, prepare(cluster):
        cluster.run(OPEN)
        cluster.name_server_process.send_signal(signal.SIGSTOP)
        brokers = cluster.define("b")
        brokers.start()
        e2e.await_that("b to give up", SOON, lambda: "not registered yet" in brokers.log_of("n1").read_text())
        cluster.name_server_process.send_signal(signal.SIGCONT)
        with Client(brokers) as other:
            e2e.await_that("b to register", SOON, lambda: "b" in cluster.listed())
            send(other, b"gray", GRAY)
            assert bodies(other.pull("g", "T")) == []


def test_lanes_need_no_catalog():
    with names.running("a", "b", has_catalog=False) as cluster:
        cluster.run("topic create T --queues 1")
        cluster.run("group create g")
        cluster.run(OPEN)
        assert not cluster.catalog().get("owner")
        with Client(cluster["b"]) as client:
            client.commit("g", "T", 0)
            send(client, b"marked", GRAY)
            cluster.run("lane close gray")
            assert (client.pull("g", "T"), bodies(client.pull("gray", "T"))) == ([], [b"marked"])
            for group in ["g", "gray"]:
                client.commit(group, "T", 1)
            await_end(cluster)


def test_every_way_of_opening_or_closing_needs_the_right_to_both_groups():
    with names.running("a", **configured.SECURED) as cluster, prepare(cluster) as root:
        for group in ["g", "gray"]:
            rights = {f"Group:{group}": "All"}
            remoting.create_user(root.node["address"], group, "a-secret", rights, credentials=root.credentials)

        def codes(user):
            requests = [
                (21127, {}, {"open": {"base": "g", "lane": "gray", "property": "env", "value": "gray"}}),
                (21127, {}, {"stop": {"lane": "gray"}}),
                (21128, {"lane": "gray"}, {}),
                (remoting.CREATE_GROUP, {}, {"groupName": "g", "attributes": {"+lane.gray": "env:gray"}}),
                (remoting.CREATE_GROUP, {}, {"groupName": "g", "attributes": {"-lane.gray": ""}}),
            ]
            with Client(cluster["a"], (user, "a-secret")) as client:
                answers = [client.call(code, fields, json.dumps(body).encode()) for code, fields, body in requests]
            return {header["code"] for header, _ in answers}

        cluster.run(OPEN)
        assert codes("g") == codes("gray") == {remoting.NO_PERMISSION}
        assert lane(cluster)["state"] == "open"


def test_a_waiting_pull_follows_the_closing():
    with names.running("a") as cluster, prepare(cluster) as client, Client(cluster["a"]) as base:
        cluster.run(OPEN)
        waiting = {"queueOffset": 0, "maxMsgNums": 32, "sysFlag": 6, "subscription": "*"}
        waiting["suspendTimeoutMillis"] = 25_000
        base.write(remoting.PULL_MESSAGE, queue("g", "T", 0) | waiting)
        send(client, b"of the lane", GRAY)
        cluster.run("lane close gray")
        send(client, b"of the base", GRAY)
        records = base.answer()[1]
        assert b"of the base" in records and b"of the lane" not in records
