"""Changes from the command line, the console and the admin service reach every broker name, or are refused."""

import re

import grpc
import pytest

import cluster as e2e
import configured
import names
from configured import ROOT
from console import Visitor
from delivery import SOON, Client, bodies
from test_catalog import DELETE_TOPIC, group_at, send
from test_http_access import basic

pytestmark = pytest.mark.e2e

DELETE_GROUP, DELETE_ROUTE = 207, 216
WRITABLE = {"consoleWriteEnable": "true", "autoCreateSubscriptionGroup": "false"}


def http_address(cluster, name):
    return cluster[name].all_nodes["n1"]["httpAddress"]


def visit(cluster):
    visitor = Visitor(http_address(cluster, "a"))
    visitor.get("/topics")
    return visitor


def words(page):
    return " ".join(re.sub("<[^>]*>", " ", page).split())


def shape(cluster, name, topic):
    config = cluster.config(name, topic)
    return config and (config["writeQueueNums"], config["perm"], config["attributes"])


def retire(cluster, name):
    """Drains a name, and stops it."""
    address = f"--address {http_address(cluster, name)}"
    cluster.run(f"admin drain --notice 1s {address}")
    e2e.await_that("the drain", 3 * SOON, lambda: ", drained" in cluster.run(f"status {address}").stdout)
    cluster.kill(name)
    assert states(cluster)[name]["state"] == "drained"


def states(cluster):
    return {row["name"]: row for row in cluster.catalog()["names"]}


def test_broker_warns_of_a_change_that_all_names_share():
    with names.running("a", "b") as cluster:
        cluster.run("topic create Both")
        cluster.run("produce Both --body x --broker a")
        for line in (
            "user create shop",
            "user disable shop",
            "user rotate shop --now",
            "acl grant shop --producer --topic Pay --topic Refund",
            "acl deny shop --actions Sub --topic Pay",
            "acl revoke shop --topic Refund",
            "group create g --retries 3",
            "topic update Both --attribute retention.time=7d",
            "topic update Both --type fifo",
            "cluster quota quotaSendMessagesPerUser=5000",
        ):
            assert "applies to all broker names, also to a," in cluster.run(f"{line} --broker b").stderr, line
        cluster.await_current()
        assert [row["enabled"] for row in cluster.result("user list --broker a")] == [False]
        assert {row["resource"] for row in cluster.result("acl list --broker a")} == {"Topic:Pay"}
        assert group_at(cluster, "a", "g")["retryMaxTimes"] == 3
        assert cluster.config("a", "Both")["attributes"] == {"message.type": "FIFO", "retention.time": "7d"}
        for line in (
            "topic update Both --perm r --attribute retention.time=7d --broker b",
            "topic create Own --type normal --broker b",
            "user enable shop --broker a --broker b",
            "user disable shop",
        ):
            assert "all broker names" not in cluster.run(line).stderr, line


def test_a_group_is_created_under_one_name_after_the_other_although_the_catalog_is_faster():
    with names.running("a", "b") as cluster:
        line = "group create g --retries 3 --attribute retention.unread=7d"
        cluster.run(f"{line} --broker a")
        e2e.await_that("the group at b", SOON, lambda: cluster.result("group list --broker b"))
        assert cluster.result(f"{line} --broker b")[0]["brokers"] == ["b"]
        for other in (line, "group create g --broker b", f"{line} --enabled false --broker b"):
            assert "exists on" in cluster.run(other, code=1).stderr, other


def test_broker_is_refused_where_other_names_would_lose_something():
    with names.running("b", "a") as cluster:
        cluster.run("user create shop")
        cluster.run("topic create Mix --type fifo --order true --broker a")
        cluster.run("topic create Chat --type lite")
        cluster.run("topic create Both -q 1")
        cluster.run(f"produce Both --body {'x' * 2000} --count 20 --broker a")
        cluster.run("group create g --orderly true --attribute retention.unread=7d")
        with Client(cluster["b"]) as client:
            client.ok(DELETE_GROUP, {"groupName": "g"})

        def at_a():
            topics = [cluster.config("a", topic) for topic in ("Mix", "Chat", "Both")]
            return cluster.result("user show shop --broker a"), group_at(cluster, "a", "g"), topics

        def refused(line, harm):
            said = cluster.run(f"{line} --broker b", 2).stderr
            assert "nothing was changed: this would also change a;" in said, line
            assert harm in said, line

        before = at_a()
        refused("user delete shop --yes", "delete the user")
        refused("group create g", "end the orderly consumption")
        refused("group create g --orderly true --attribute retention.unread=1d", "delete unconsumed messages")
        refused("group create g --orderly true --attribute retention.unread", "delete unconsumed messages")
        refused("topic create Mix --type normal", "end the order")
        refused("topic create Mix --order false", "end the order")
        refused("topic update Chat --attribute message.type", "end the order")
        refused("topic update Chat --attribute lite.topic.expiration=5", "delete lite topics")
        refused("topic update Both --attribute retention.bytes=4KiB --yes", "would delete about")
        assert "without --broker" in cluster.run("user delete shop --broker b").stderr
        cluster.run("group create g --orderly true --broker b")
        assert at_a() == before
        cluster.kill("a")
        refused("topic create Mix --type normal", "end the order")
        refused("topic update Both --attribute retention.time=1h --yes", "may delete messages")
        for line in ("topic create New --type normal", "group create h", "user disable shop"):
            assert "applies to all broker names" in cluster.run(f"{line} --broker b").stderr, line
        cluster.start("a")
        cluster.run("topic create Mix --broker b")
        assert at_a()[2] == before[2]


def test_a_retention_of_dead_letters_under_one_name_counts_only_those():
    with names.running("a", "b") as cluster:
        for name, count in (("a", 4), ("b", 9)):
            with Client(cluster[name]) as client:
                client.topic("%DLQ%g")
                client.send("%DLQ%g", *[bytes(8000)] * count)
        e2e.await_that("the route", SOON, lambda: len(cluster.queues("%DLQ%g").split()) == 2)
        said = cluster.run("topic update %DLQ%g --attribute retention.bytes=4KiB --broker a", 1).stderr
        assert re.search(r"would delete about [34] messages;", said), said


@pytest.mark.parametrize("has_catalog", [True, False], ids=["catalog", "none"])
def test_the_console_changes_topics_and_groups_under_all_names(has_catalog):
    with names.running("a", "b", has_catalog=has_catalog, **WRITABLE) as cluster:
        visitor, form = visit(cluster), {"name": "T", "read_queues": 4, "write_queues": 4, "perm": 6}
        assert visitor.send("/topic/put", form | {"is_new": "true", "message_type": "DELAY"})[0] == 303
        kind = {"message.type": "DELAY"}
        assert shape(cluster, "a", "T") == shape(cluster, "b", "T") == (4, 6, kind)
        cluster.run("topic update T --queues 2 --broker b")
        assert visitor.send("/topic/put", form | {"perm": 4})[0] == 303
        assert [shape(cluster, name, "T") for name in "ab"] == [(4, 4, kind), (2, 4, kind)]
        assert visitor.send("/group/put", {"name": "g", "attempts": 3, "is_new": "true"})[0] == 303
        assert [group_at(cluster, name, "g")["retryMaxTimes"] for name in "ab"] == [3, 3]
        with Client(cluster["b"]) as client:
            client.topic("%DLQ%g")
            client.send("%DLQ%g", b"dead")
        assert "1 dead letter are gone from a, b" in words(visitor.get("/group/delete?name=g"))
        assert visitor.send("/group/delete", {"name": "g"})[0] == 303
        assert visitor.send("/topic/delete", {"name": "T", "typed": "T"}) == (303, "/topics?done=topic-deleted")
        for name in "ab":
            assert group_at(cluster, name, "g") is None
            assert [cluster.config(name, "T"), cluster.config(name, "%DLQ%g")] == [None, None]


def test_the_console_resets_under_all_names_and_says_which_it_has_missed():
    with names.running("a", "b", **WRITABLE) as cluster:
        cluster.run("topic create T -q 1")
        cluster.run("group create g")
        for name, count in (("a", 2), ("b", 3)):
            with Client(cluster[name]) as client:
                client.send("T", *[b"x"] * count)
                client.commit("g", "T", count)
        visitor = visit(cluster)
        for target in ("to=earliest", "to=time&time=2020-01-01+00:00"):
            assert "5 messages will be consumed again" in words(visitor.get(f"/group/reset?group=g&topic=T&{target}"))
        reset = {"group": "g", "topic": "T", "to": "earliest"}
        assert visitor.send("/group/reset", reset)[0] == 303
        for name in "ab":
            with Client(cluster[name]) as client:
                assert client.offset("g", "T") == 0
        cluster.kill("b")
        assert "b is not included: it is down" in words(visitor.get("/group/reset?group=g&topic=T&to=latest"))
        status, page = visitor.send("/group/reset", reset | {"to": "latest"})
        assert status == 409
        assert "b does not have it: it is down" in words(page)
        assert visitor.send("/topic/delete", {"name": "T", "typed": "T"}) == (303, "/topics?done=topic-deleted-later")
        cluster.start("b")
        assert not cluster.config("b", "T")


@pytest.mark.parametrize("how", ["deleted-by-mqadmin", "only-there"])
def test_a_new_topic_inherits_nothing_from_a_name_that_was_drained_and_stopped(how):
    with names.running("a", "b") as cluster:
        there = " --broker b" if how == "only-there" else ""
        for topic in ("by_command", "by_mqadmin", "by_send"):
            attributes = "--attribute retention.time=1m --attribute resize.wait=1"
            cluster.run(f"topic create {topic} --type fifo {attributes}{there}")
        retire(cluster, "b")
        with Client(cluster["a"]) as client:
            for topic in ("by_command", "by_mqadmin", "by_send"):
                client.ok(DELETE_TOPIC, {"topic": topic})
                cluster.ask_name_server(DELETE_ROUTE, {"topic": topic})
            client.topic("by_mqadmin")
        send(cluster, "a", "by_send", b"kept")
        cluster.run("topic create by_command")
        # A change takes the topic that a send has created to the catalog, if it is not there yet.
        e2e.await_that("its route", SOON, lambda: cluster.queues("by_send"))
        cluster.run("topic update by_send --queues 2")
        for topic in ("by_command", "by_mqadmin", "by_send"):
            assert cluster.config("a", topic)["attributes"] == {}, topic
        with Client(cluster["a"]) as client:
            assert bodies(client.pull("TOOLS_CONSUMER", "by_send")) == [b"kept"]


def test_a_user_is_disabled_without_the_owner_although_more_of_it_is_to_change(admin, admin_pb):
    with names.running("a", "b", **configured.SECURED) as cluster:
        cluster.run("topic create T")
        leaked = cluster.user("shop", "T")
        cluster.kill("a")
        user = admin_pb.User(name="shop", secret=leaked[1], disabled=True)
        for _ in range(3):
            with pytest.raises(grpc.RpcError) as refusal:
                request = admin_pb.PutUserRequest(user=user)
                admin(http_address(cluster, "b")).PutUser(request, metadata=[*basic(ROOT).items()])
            assert "the user is disabled, but its other changes were not made" in refusal.value.details()
            assert not cluster.lets_in("b", leaked, "T")
        cluster.start("a")
        assert not cluster.lets_in("a", leaked, "T")
        cluster.await_current()
        cluster.run("user enable shop")
        assert all(cluster.lets_in(name, leaked, "T") for name in "ab")


def test_a_user_without_rights_still_gets_the_list_of_brokers():
    with names.running("a", **configured.SECURED) as cluster:
        cluster["a"].credentials = cluster.user("shop", "T")
        (row,) = cluster.result("cluster list")
        assert (row["address"], "error" in row) == (cluster.listed()["a"]["0"], True)


def call_catalog(cluster, method, request, user=ROOT):
    """Returns the status code of a call of the service Catalog at a."""
    with grpc.insecure_channel(http_address(cluster, "a"), options=[("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary(f"/raftmq.admin.v1.Catalog/{method}")
        return call.future(request, metadata=[*basic(user).items()], timeout=SOON).code()


def named(name, only_if_drained=False):
    """Encodes a request whose first field is a name."""
    return bytes([0x0A, len(name), *name.encode()]) + b"\x10\x01" * only_if_drained


def test_the_catalog_service_needs_rights_and_forgets_only_what_it_is_told_to():
    Code = grpc.StatusCode
    with names.running("a", "b", "c", **configured.SECURED) as cluster:
        cluster.run("topic create T")
        cluster.run("topic create ordered --type fifo -q 1")
        cluster.run("group create g")
        shop = cluster.user("shop", "T")
        for method, name in (("DeleteTopic", "T"), ("DeleteSubscriptionGroup", "g"), ("ForgetName", "b")):
            assert call_catalog(cluster, method, named(name), None) == Code.UNAUTHENTICATED
            assert call_catalog(cluster, method, named(name), shop) == Code.PERMISSION_DENIED
        assert call_catalog(cluster, "ForgetName", named("b")) == Code.FAILED_PRECONDITION
        cluster.kill("b")
        assert call_catalog(cluster, "ForgetName", named("b", only_if_drained=True)) == Code.FAILED_PRECONDITION
        assert cluster.queues("ordered") == "a:1 b:1 c:1"
        assert call_catalog(cluster, "DeleteTopic", named("T")) == Code.OK
        assert not cluster.config("c", "T")
        assert call_catalog(cluster, "ForgetName", named("b")) == Code.OK
        assert (cluster.queues("ordered"), sorted(states(cluster))) == ("a:1 c:1", ["a", "c"])
