"""What one member passes, or a canary, still reaches the consumers that subscribe to it."""

import json

import pytest

import cluster as e2e
import names
import remoting
from delivery import SOON, Client, queue
from releases.raw_member import Member

pytestmark = pytest.mark.e2e

OPEN = "lane open g gray --mark env=gray"
DELETE_GROUP, LOCK_QUEUES, QUERY_ASSIGNMENT = 207, 41, 400
# The filters must have been the same for 45 s. Unit: seconds.
SETTLING = 45 + SOON


def prepare(cluster, topic_options="", group_options=""):
    cluster.run(f"topic create T --queues 1 {topic_options}")
    cluster.run(f"group create g {group_options}")
    with Client(cluster["a"]) as client:
        client.commit("g", "T", 0)
    return cluster["a"]


@pytest.fixture
def cluster():
    with names.running("a", messageDelayLevel="1s 1s 1s 1s") as running:
        yield running


def await_end(cluster):
    e2e.await_that("the end of the lane", SOON, lambda: not cluster.result("lane list"))


def test_skipped_messages_are_lag_and_come_by_themselves_after_a_failover():
    with names.running("a", members=3) as cluster:
        brokers = prepare(cluster)
        with Member(brokers, "g", "A || B") as new, Member(brokers, "g", "A") as old:
            old.send_tags("ABCBA")
            assert old.fetch(0) == ("AA", 5)
            old.commit("g", "T", 5)
            old.await_lag("g", 2)
            assert cluster.result("topic purge T")[0]["losses"] == [{"group": "g", "messages": 2}]
            assert "skipped: 2 for group g" in cluster.run("group reset g T --to latest").stderr
            assert new.retries() == ""
            leader = brokers.await_leader()
            brokers.kill(leader)
        brokers.await_leader([leader])
        brokers.restart(leader)
        with Member(brokers, "g", "A || B") as new:
            assert e2e.await_that("the retries", SETTLING, new.retries) == "BB"
            (first, _) = new.pull("g", "%RETRY%g")
            assert (first.properties["RETRY_TOPIC"], first.properties["TAGS"]) == ("T", "B")
            new.commit("g", "%RETRY%g", 2)
            new.await_lag("g", 0)
            assert cluster.result("group show g")["skipped"] == []


@pytest.mark.parametrize("reason", ["orderly group", "fifo topic", "queue lock", "pull consumer"])
def test_a_member_stops_before_a_message_that_could_not_come_later(cluster, reason):
    brokers = prepare(cluster, "--type fifo" * (reason == "fifo topic"), "--orderly true" * (reason == "orderly group"))
    kind = "CONSUME_ACTIVELY" if reason == "pull consumer" else "CONSUME_PASSIVELY"
    with Member(brokers, "g", "A", kind) as old, Member(brokers, "g", "A || B", kind) as new:
        if reason == "queue lock":
            locked = [{"topic": "T", "brokerName": "a", "queueId": 0}]
            old.ok(LOCK_QUEUES, {}, json.dumps({"consumerGroup": "g", "clientId": "old", "mqSet": locked}).encode())
        old.send_tags("ACBA")
        assert old.fetch(0) == ("A", 2)
        assert old.fetch(2) == ("", 2)
        assert new.fetch(2) == ("BA", 4)
        assert cluster.result("group show g")["skipped"] == []


def test_the_base_gets_the_marked_messages_that_its_canary_does_not_read(cluster):
    brokers = prepare(cluster)
    cluster.run(OPEN)
    with Member(brokers, "g", "A || B") as base, Member(brokers, "gray", "A") as canary:
        base.send_tags("ABC", env="gray")
        assert (canary.fetch(0), base.fetch(0)) == (("A", 3), ("", 3))
        assert e2e.await_that("the retry", SOON, base.retries) == "B"


def test_a_lane_stays_open_until_its_base_reads_all_that_the_canary_does(cluster):
    brokers = prepare(cluster)
    cluster.run(OPEN)
    with Member(brokers, "gray", "A || B"), Member(brokers, "g", "A"):
        for line in ["lane close gray", "group update g --attribute lane.gray"]:
            assert "Release the base first" in cluster.run(line, 1).stderr
    e2e.await_that("the canary to leave", SOON, lambda: not cluster.result("group show gray")["members"])
    assert "Release the base first" in cluster.run("lane close gray", 1).stderr
    with Member(brokers, "g", "A || B"):
        cluster.run("lane close gray")


def test_a_lane_that_is_opened_again_has_forgotten_the_filter_of_its_last_canary(cluster):
    brokers = prepare(cluster)
    cluster.run(OPEN)
    with Member(brokers, "g", "A"):
        with Member(brokers, "gray", "A || B"):
            cluster.run("lane remove gray --yes")
        await_end(cluster)
        e2e.await_that("the filter to go", SOON, lambda: "A || B" not in cluster.run("group show gray -o json").stdout)
        cluster.run(OPEN)
        cluster.run("lane close gray")


def test_a_lane_is_not_rolled_back_to_pull_consumers(cluster):
    brokers = prepare(cluster)
    cluster.run(OPEN)
    with Member(brokers, "g", "*", "CONSUME_ACTIVELY") as base:
        base.send_tags("A", env="gray")
        assert "read no retries" in cluster.run("lane remove gray --yes", 1).stderr
        assert cluster.result("lane list")[0]["state"] == "open"


def test_a_lane_pauses_and_pops_with_its_base(cluster):
    brokers = prepare(cluster)
    cluster.run(OPEN)
    cluster.run("group mode g T pop")
    with Member(brokers, "gray", "*") as canary:
        asked = {"topic": "T", "consumerGroup": "gray", "clientId": f"member{id(canary)}", "messageModel": "CLUSTERING"}
        assert b'"POP"' in canary.ok(QUERY_ASSIGNMENT, {}, json.dumps(asked | {"strategyName": "AVG"}).encode())[1]
        canary.send_tags("A", env="gray")
        assert "gray pauses" in cluster.run("group update g --enabled false").stderr
        fields = queue("gray", "T", 0) | {"queueOffset": 0, "maxMsgNums": 1, "sysFlag": 0, "subVersion": 0}
        assert canary.call(remoting.PULL_MESSAGE, fields)[0]["code"] == remoting.NO_PERMISSION
        cluster.run("group update g --enabled true")
        assert canary.fetch(0) == ("A", 1)


def test_the_broker_finishes_a_removal_and_hands_over_what_fails_after_the_end(cluster):
    brokers = prepare(cluster)
    cluster.run(OPEN)
    with Member(brokers, "g", "*") as base, Member(brokers, "gray", "*") as canary:
        base.send_tags("AB", env="gray")
        base.commit("g", "T", 2)
        late, _ = canary.pull("gray", "T")
        canary.commit("gray", "T", 1)
        assert [one.body for one in canary.pop("gray", "T", invisible_ms=5_000)] == [b"B"]
        assert "The brokers hand them over" in cluster.run("lane remove gray --yes --wait 0", 1).stderr
        await_end(cluster)
        assert base.retries() == "B"

        refusal, _ = base.call(DELETE_GROUP, {"groupName": "gray"})
        assert "its canary still runs" in refusal["remark"]
        canary.send_back("gray", late)
        e2e.await_that("the late retry", SOON, lambda: base.retries() == "BA")
        cluster.run(OPEN)
        assert cluster.result("lane list")[0]["retries"] == 0


def test_a_removal_goes_on_when_the_base_stops(cluster):
    brokers = prepare(cluster)
    cluster.run(OPEN)
    with Member(brokers, "gray", "*") as canary:
        with Member(brokers, "g", "*") as base:
            base.send_tags("A", env="gray")
            assert len(canary.pop("gray", "T", invisible_ms=8_000)) == 1
            cluster.run("lane remove gray --yes --wait 0", 1)
        assert cluster.result("lane remove gray --yes")["removed"]
