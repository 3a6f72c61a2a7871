"""One catalog for all broker names: what reaches them, and what neither an absent nor a restored name can undo."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import time

import pytest

import archived
import cluster as e2e
import configured
import names
import remoting
from delivery import SOON, Client, bodies

pytestmark = pytest.mark.e2e

DELETE_TOPIC, DELETE_GROUP, GET_GROUP, GET_MODES, TRANSFER_LEADER = 215, 207, 352, 402, 21111
QUERY_OFFSET = 14
SECURED = configured.SECURED | {"autoCreateTopicEnable": "false", "autoCreateSubscriptionGroup": "false"}


def group_at(cluster, name, group):
    with Client(cluster[name]) as client:
        header, body = client.call(GET_GROUP, {"group": group})
    return json.loads(body) if header["code"] == remoting.SUCCESS else None


def stored(cluster, name, topic):
    with Client(cluster[name]) as client:
        return bodies(client.pull("TOOLS_CONSUMER", topic))


def send(cluster, name, topic, body):
    with Client(cluster[name]) as client:
        client.send(topic, body)


def with_clock(offset):
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    return {**os.environ, "LD_PRELOAD": library, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


@contextlib.contextmanager
def paused(brokers):
    brokers.signal(["n1"], signal.SIGSTOP)
    try:
        yield
    finally:
        brokers.signal(["n1"], signal.SIGCONT)


def test_a_new_name_has_everything_when_it_registers():
    with names.running("a", **SECURED) as cluster:
        for line in ("topic create T -q 2", "topic create ordered --type fifo -q 2", "topic create own --broker a"):
            cluster.run(line)
        cluster.run("group create g --retries 3")
        cluster.run("group mode g T pop")
        cluster.run("cluster quota quotaSendMessagesPerUser=1000")
        shop = cluster.user("shop", "T")
        cluster.add("b")
        assert cluster.lets_in("b", shop, "T")
        assert group_at(cluster, "b", "g")["retryMaxTimes"] == 3
        with Client(cluster["b"]) as client:
            assert b'"POP"' in client.ok(GET_MODES, {})[1]
        shown = "cluster config b quotaSendMessagesPerUser"
        e2e.await_that("the quota", SOON, lambda: "1000" in cluster.command(shown).stdout.split())
        assert "whole cluster" in cluster.run("cluster config b --set quotaSendMessagesPerUser=5", 1).stderr
        assert [cluster.queues(topic) for topic in ("T", "ordered", "own")] == ["a:2 b:2", "a:2", "a:8"]
        assert cluster.catalog()["partialTopics"] == ["ordered", "own"]
        cluster.run("topic update own --spread true")
        assert cluster.queues("own") == "a:8 b:8"


def test_a_name_that_was_down_catches_up_before_it_serves():
    with names.running("a", "b", **SECURED) as cluster:
        for line in ("topic create T -q 1", "topic create again -q 1", "topic create gone", "group create g"):
            cluster.run(line)
        cluster.run("group create old")
        leaver = cluster.user("leaver", "T")
        send(cluster, "b", "again", b"of the former topic")
        cluster.kill("b")
        changes = ("topic update T -q 3", "topic delete gone again --yes", "topic create again -q 1")
        changes += ("group update g --retries 3", "group delete old --yes", "group create new")
        for line in changes:
            assert "b does not have the change yet" in cluster.run(line).stderr, line
        outcome = cluster.result("user delete leaver --yes")
        assert (outcome["changed"], outcome["pending"], outcome["failed"]) == (["a"], ["b"], {})
        assert "cluster forget b" in cluster.run("cluster clean --yes", 1).stderr
        cluster["b"].start()
        assert not cluster.lets_in("b", leaver, "T")
        cluster.await_current()
        cluster.run("cluster diff")
        assert (stored(cluster, "b", "again"), cluster.config("b", "gone")) == ([], None)


@pytest.mark.parametrize("clock", ["+0d", "+3d"])
def test_a_late_deletion_spares_what_was_acknowledged_after_it(clock):
    with names.running() as cluster:
        cluster.define("a").launch = lambda _: {"env": with_clock(clock)}
        cluster.start("a")
        cluster.add("b")
        cluster.await_current()
        cluster.run("topic create T -q 1")
        cluster.kill("b")
        cluster.run("topic delete T --yes")
        cluster.run("topic create T -q 1")
        time.sleep(2.5)
        cluster.kill("a")
        cluster.start("b")
        send(cluster, "b", "T", b"for the new topic")
        cluster.start("a")
        cluster.await_current()
        assert stored(cluster, "b", "T") == [b"for the new topic"]


def test_a_late_deletion_spares_the_next_topic_while_only_a_third_name_tells_of_it():
    """By its own clock, which is 10 s behind, b has stored the message before the deletion."""
    with names.running("a", "c") as cluster:
        cluster.define("b").launch = lambda _: {"env": with_clock("-10")}
        cluster.start("b")
        cluster.await_current()
        cluster.run("topic create T -q 1")
        cluster.kill("b")
        cluster.run("topic delete T --yes")
        deleted = time.monotonic()
        cluster.run("topic create T -q 1")
        cluster.kill("a")
        cluster.kill("c")
        cluster.start("b")
        send(cluster, "b", "T", b"for the new topic")
        time.sleep(max(0, deleted + 9 - time.monotonic()))
        cluster.start("c")
        e2e.await_that("b to hear of it", 40, lambda: "keeps T" in cluster["b"].log_of("n1").read_text())
        assert stored(cluster, "b", "T") == [b"for the new topic"]


def test_the_requests_of_mqadmin_keep_their_meaning():
    with names.running("a", "b", **SECURED) as cluster, Client(cluster["a"]) as a, Client(cluster["b"]) as b:
        b.topic("T", 2)
        assert cluster.queues("T") == "b:2"
        a.topic("T", 4, attributes="+dedup.window=60")
        assert cluster.queues("T") == "a:4 b:2"
        assert cluster.config("b", "T")["attributes"] == {"dedup.window": "60"}
        b.ok(DELETE_TOPIC, {"topic": "T"})
        assert cluster.config("a", "T") and not cluster.config("b", "T")
        a.ok(DELETE_TOPIC, {"topic": "T"})
        a.topic("T", 1)
        assert cluster.config("a", "T")["attributes"] == {}

        b.group("g", retryMaxTimes=2)
        assert group_at(cluster, "a", "g")["retryMaxTimes"] == 2
        b.ok(DELETE_GROUP, {"groupName": "g"})
        assert group_at(cluster, "a", "g") and not group_at(cluster, "b", "g")
        a.ok(DELETE_GROUP, {"groupName": "g"})
        cluster.run("topic create everywhere")
        for client in (a, b):
            client.ok(DELETE_TOPIC, {"topic": "everywhere"})
        cluster.add("c")
        assert not group_at(cluster, "c", "g") and not cluster.config("c", "everywhere")


def test_without_the_owner_traffic_goes_on_and_users_can_be_locked_out():
    with names.running("a", "b", "c", **configured.SECURED) as cluster:
        cluster.run("topic create T")
        leaver, suspect = cluster.user("leaver", "T"), cluster.user("suspect", "T")
        cluster.kill("c")
        cluster.kill("a")
        assert cluster.lets_in("b", leaver, "T")
        send(cluster, "b", "created_by_a_send", b"x")
        e2e.await_that("the metric", SOON, lambda: cluster["b"].metric("n1", "raftmq_catalog_waits") == 1)
        assert "may not have the newest catalog" in cluster.run("cluster catalog", 1).stderr
        assert "a owns the catalog" in cluster.run("topic create U --timeout 1s", 1).stderr
        assert "can still be disabled" in cluster.run("user rotate suspect --now --timeout 1s", 1).stderr
        cluster.run("user delete leaver --yes")
        cluster.run("user disable suspect")
        for name in ("c", "a"):
            cluster.start(name)
            assert not cluster.lets_in(name, leaver, "T") and not cluster.lets_in(name, suspect, "T")
        cluster.await_current()
        cluster.run("user enable suspect")
        assert all(cluster.lets_in(name, suspect, "T") for name in "abc")
        assert not cluster.config("a", "U")


def test_a_name_that_is_behind_revokes_for_good_and_claims_no_other_change():
    with names.running("a", "b", **SECURED) as cluster:
        cluster.run("topic create T")
        shop = cluster.user("shop", "T")
        cluster.kill("a")
        cluster.run("user disable shop")
        cluster.start("a")
        cluster.await_current()
        cluster.kill("b")
        for line in ("topic create U", "topic update U --perm r", "topic update T -q 9", "user enable shop"):
            cluster.run(line)
        cluster.kill("a")
        cluster.start("b")
        assert "a owns the catalog" in cluster.run("topic update T -q 8 --timeout 1s", 1).stderr
        cluster.run("user delete shop --yes")
        cluster.start("a")
        cluster.await_current()
        assert not any(cluster.lets_in(name, shop, "T") for name in "ab")
        assert cluster.lets_in("b", cluster.user("shop", "T"), "T")


def test_a_forced_owner_does_not_revive_a_user_whose_deletion_it_missed():
    with names.running("a", "b", **SECURED) as cluster:
        cluster.run("topic create T")
        shop = cluster.user("shop", "T")
        cluster.kill("b")
        cluster.run("user delete shop --yes")
        cluster.kill("a")
        cluster.start("b")
        cluster.run("cluster catalog move b --force")
        cluster.run("acl grant shop --producer --topic U")
        cluster.start("a")
        cluster.await_current()
        assert not any(cluster.lets_in(name, shop, "T") for name in "ab")


def test_neither_a_due_message_nor_a_slow_clock_saves_a_deleted_topic():
    with names.running() as cluster:
        cluster.define("a").launch = lambda _: {"env": with_clock("-30")}
        cluster.start("a")
        cluster.add("b")
        cluster.await_current()
        for topic in "TU":
            cluster.run(f"topic create {topic} -q 1")
            send(cluster, "b", topic, b"old")
        cluster.run("topic delete U --yes")
        assert not cluster.config("b", "U")
        with Client(cluster["b"]) as client:
            client.send("T", b"delayed", properties={"TIMER_DELAY_SEC": "3"})
        cluster.kill("b")
        cluster.run("topic delete T --yes")
        time.sleep(4)
        cluster.start("b")
        cluster.await_current()
        assert not cluster.config("b", "T")


def test_a_late_deletion_spares_the_offsets_of_the_next_group():
    with names.running("a", "b") as cluster:
        for line in ("topic create T -q 1", "group create g"):
            cluster.run(line)
        cluster.kill("b")
        for line in ("group delete g --yes", "group create g"):
            cluster.run(line)
        cluster.kill("a")
        cluster.start("b")
        with Client(cluster["b"]) as client:
            client.send("T", b"read", b"owed")
            client.commit("g", "T", 1)
            time.sleep(2.5)
        cluster.kill("b")
        cluster.start("a")
        cluster.start("b")
        cluster.await_current()
        with Client(cluster["b"]) as client:
            offset = client.ok(QUERY_OFFSET, {"consumerGroup": "g", "topic": "T", "queueId": 0})[0]
        assert offset["offset"] == "1"


def test_two_clusters_at_one_name_server_keep_their_keys():
    with names.running() as cluster:
        for name in "ab":
            cluster.add(name, brokerClusterName=f"of-{name}")
        cluster.run("topic create T --type fifo -q 2")
        assert cluster.queues("T") == "a:2 b:2"
        cluster.kill("b")
        assert cluster.queues("T") == cluster.queues("T", "GO") == "a:2 b:2"


@pytest.mark.parametrize("others", ["up", "down"])
def test_an_owner_that_was_wiped_takes_nothing_away(others):
    initial = {"initAuthenticationUser": json.dumps({"username": "first", "password": "first-secret-0123"})}
    with names.running("a", "b", **SECURED | initial) as cluster:
        cluster.run("topic create T -q 1")
        cluster.run("topic create ordered --type fifo -q 2")
        cluster.run("user create second --super")
        cluster.run("user delete first --yes")
        shop = cluster.user("shop", "T")
        send(cluster, "b", "T", b"kept")
        cluster.wipe("a")
        if others == "down":
            cluster.kill("b")
        cluster.start("a")
        if others == "down":
            cluster.run("topic create meanwhile --broker a")
            cluster.start("b")
        cluster.await_current()
        assert stored(cluster, "b", "T") == [b"kept"]
        for name in "ab":
            assert cluster.lets_in(name, shop, "T")
            assert not cluster.lets_in(name, ("first", "first-secret-0123"), "T")
        assert cluster.queues("ordered") == "a:2 b:2"
        cluster.run("topic create later")


@pytest.mark.parametrize("source", ["archive", "copy"])
def test_an_owner_restored_to_yesterday_keeps_its_topic_and_revives_no_user(source, tmp_path):
    archive = {"archiveUrl": f"file://{tmp_path}", "archiveAllowUnencrypted": "true"}
    with names.running("a", "b", **SECURED, **archive) as cluster:
        cluster.run("topic create T -q 1")
        cluster.run("topic create lost -q 1")
        leaver, a = cluster.user("leaver", "T"), cluster["a"]
        send(cluster, "a", "lost", b"wanted back")
        cluster.run(f"backup create yesterday --address {a.all_nodes['n1']['httpAddress']}")
        a.stop()
        shutil.copytree(a.data, cluster.folder / "copy", symlinks=True)
        cluster.start("a")
        for line in ("user delete leaver --yes", "topic delete lost --yes", "topic create today -q 1"):
            cluster.run(line)
        send(cluster, "b", "today", b"kept")
        cluster.wipe("a")
        if source == "archive":
            archived.must("restore", "-c", a.folder / "n1.conf", "--backup", "yesterday")
        else:
            shutil.copytree(cluster.folder / "copy", a.data, symlinks=True)
        cluster.start("a")
        assert not cluster.lets_in("a", leaver, "T")
        cluster.await_current()
        assert not cluster.lets_in("b", leaver, "T")
        assert (stored(cluster, "a", "lost"), stored(cluster, "b", "today")) == ([b"wanted back"], [b"kept"])
        assert cluster.queues("today") == "a:1 b:1"
        assert cluster.lets_in("a", cluster.user("newcomer", "T"), "T")


def test_a_clone_of_one_name_has_a_catalog_of_its_own(tmp_path):
    with names.running("a", "b", archiveUrl=f"file://{tmp_path}") as cluster, names.running() as drill:
        cluster.run("topic create ordered --type fifo -q 2")
        cluster.run(f"backup create now --address {cluster['b'].all_nodes['n1']['httpAddress']}")
        clone = drill.define("clone", restoreUrl=f"file://{tmp_path}", restoreBrokerName="b")
        (clone.folder / "n1.conf").write_text(clone.properties("n1"))
        archived.must("restore", "-c", clone.folder / "n1.conf")
        drill.start("clone")
        drill.await_current()
        assert drill.queues("ordered") == "clone:2"
        # Its original may have met the other name, which could still be restored beside it.
        drill.command("cluster forget a --yes")
        drill.run("topic create own")
        assert not cluster.config("a", "own")


def test_the_catalog_leaves_an_owner_that_is_drained_or_forgotten():
    with names.running("a", "b", "c") as cluster:
        cluster.run(f"admin drain --notice 1s --address {cluster['a'].all_nodes['n1']['httpAddress']}")
        e2e.await_that("another owner", SOON, lambda: cluster.catalog().get("owner") == "b")
        cluster.kill("a")
        cluster.run("topic create ordered --type fifo -q 2")
        assert cluster.queues("ordered") == "b:2 c:2"
        cluster.kill("b")
        assert "before it has heard b" in cluster.run("cluster catalog move c", 1).stderr
        assert cluster.queues("ordered") == cluster.queues("ordered", "GO") == "b:2 c:2"
        cluster.run("cluster forget b --yes")
        assert (cluster.catalog()["owner"], cluster.queues("ordered")) == ("c", "c:2")
        cluster.run("group create g")
        cluster.start("b")
        cluster.await_current("b", "c")
        assert (cluster.catalog()["owner"], cluster.queues("ordered")) == ("c", "c:2")
        assert group_at(cluster, "b", "g")


def test_a_name_that_missed_a_push_gets_the_change_by_itself():
    with names.running("a", "b", **SECURED) as cluster:
        with paused(cluster["b"]):
            done = cluster.run("topic create T")
        assert "b does not have the change yet" in done.stderr
        e2e.await_that("the topic", SOON, lambda: cluster.config("b", "T"))


def test_an_existing_cluster_gets_the_catalog_after_a_report():
    with names.running("a", "b", has_catalog=False, **SECURED) as cluster:
        for line in ("topic create T", "topic create ordered --type fifo -q 2", "topic create own --broker b"):
            cluster.run(line)
        cluster.run("group create g --broker b")
        shop = cluster.user("shop", "T")
        cluster.user("leaver", "T")
        cluster.run("user delete leaver --yes --broker a")
        cluster.run("user rotate shop --now --broker b")
        cluster.add("c")

        def conflicts():
            rows = json.loads(cluster.command("cluster catalog enable -o json").stdout or "[]")
            return {(row["kind"], row["name"]) for row in rows if row["isConflict"]}

        e2e.await_that("the report", SOON, lambda: conflicts() == {("user", "leaver"), ("user", "shop")})
        assert "2 conflicts" in cluster.run("cluster catalog enable --yes", 1).stderr
        assert cluster.catalog()["owner"] is None
        cluster.run("user delete leaver --yes")
        cluster.run("cluster catalog enable --yes --force")
        assert cluster.lets_in("b", shop, "T") and group_at(cluster, "a", "g") and group_at(cluster, "c", "g")
        assert [cluster.queues(topic) for topic in ("T", "ordered", "own")] == ["a:8 b:8", "a:2 b:2", "b:8"]
        assert cluster.catalog()["resizes"] == []
        cluster.run("topic resize ordered --on a,b,c")


def test_only_the_inner_user_may_exchange_the_catalog():
    with names.running("a", **SECURED) as cluster:
        admin = ("admin", cluster.result("user create admin --super")["secretKey"])
        stranger = {"innerClientAuthenticationCredentials": json.dumps({"accessKey": admin[0], "secretKey": admin[1]})}
        cluster.add("b", **stranger)
        log = cluster["b"].log_of("n1")
        e2e.await_that("the warning", SOON, lambda: "only the inner user" in log.read_text())


# Another local cluster would take its ports while it is stopped.
@pytest.mark.alone
def test_a_local_cluster_of_an_earlier_release_gets_more_names():
    with e2e.temporary_folder() as folder:
        local = e2e.Cluster(folder)

        def start(*options):
            local.stop()
            local.output.write_text("")
            local.options = list(options)
            local.start()

        try:
            start("--nodes", "1")
            archived.must("topic", "create", "T", "-n", local.name_server())
            local.stop()
            description = local.description()
            del description["nodes"][0]["brokerName"]
            (local.data / "local.json").write_text(json.dumps(description))
            start("--names", "3")
            expected = ["RaftNode00", "RaftNode01", "RaftNode02"]

            def holders():
                return json.loads(archived.must("topic", "list", "-n", local.name_server(), "-o", "json").stdout)

            e2e.await_that("the topic everywhere", SOON, lambda: [row["brokers"] for row in holders()] == [expected])
        finally:
            local.stop()


def test_the_preferred_member_leads_and_leaders_can_be_moved():
    with names.running("a", members=3) as cluster:
        group = cluster["a"]
        wanted = next(name for name in group.all_nodes if name != group.await_leader())
        assert cluster.result("cluster balance --yes") == []
        with Client(group) as client:
            client.ok(TRANSFER_LEADER, {"brokerId": int(wanted[1:]) + 1})
        assert group.await_leader() == wanted
        preferred = next(name for name in group.all_nodes if name != wanted)
        e2e.await_that("all members", SOON, lambda: len(cluster.listed()["a"]) == 3)
        cluster.run(f"cluster config a --set preferredLeaderId={preferred}")
        e2e.await_that("the preferred leader", SOON, lambda: group.leader() == preferred)


def test_a_change_of_the_configuration_names_a_member_that_it_missed():
    with names.running("a", members=3) as cluster:
        follower = next(name for name in cluster["a"].all_nodes if name != cluster["a"].await_leader())
        cluster.run("cluster config a --set quotaSendMessagesPerTopic=7")
        cluster["a"].kill(follower)
        e2e.await_that("the name server to drop it", SOON, lambda: len(cluster.listed()["a"]) == 2)
        done = cluster.run("cluster config a --set quotaSendMessagesPerTopic=8", 1)
        assert f"{follower} of a" in done.stderr


def on_three_hosts(brokers):
    """Gives each member a loopback address of its own."""
    for name, node in brokers.all_nodes.items():
        for key in ("address", "raftAddress", "httpAddress", "grpcAddress"):
            node[key] = node[key].replace("127.0.0.1", f"127.0.0.{name[1:]}")
    properties = brokers.properties
    brokers.properties = lambda name: re.sub(
        r"(?m)^(brokerIP1|bindAddress)=.*", rf"\1=127.0.0.{name[1:]}", properties(name)
    )


def test_leaders_on_one_host_are_spread_over_all():
    with names.running() as cluster:
        for name in "abc":
            on_three_hosts(cluster.define(name, 3))
            group = cluster.start(name)
            e2e.await_that("all members", SOON, lambda name=name: len(cluster.listed()[name]) == 3)
            if group.await_leader() != "n1":
                with Client(group) as client:
                    client.ok(TRANSFER_LEADER, {"brokerId": 2})

        def hosts():
            listed = [one for one in cluster.listed().values() if len(one) == 3 and "0" in one]
            return sorted(one["0"].split(":")[0] for one in listed)

        e2e.await_that("all leaders on one host", SOON, lambda: hosts() == ["127.0.0.1"] * 3)
        assert [move["moved"] for move in cluster.result("cluster balance")] == [False, False]
        assert [move["moved"] for move in cluster.result("cluster balance --yes")] == [True, True]
        assert sorted(cluster[name].await_leader() for name in "abc") == ["n1", "n2", "n3"]
        assert cluster.result("cluster balance") == []
