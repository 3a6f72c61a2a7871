"""`health`, `top`, `cluster list`, `status` and the console agree on a cluster, and a loss is told once."""

import json
import re
import signal

import pytest

import cluster as e2e
import names
import secured
from delivery import SOON, Client
from test_whole_cluster import visit, words

pytestmark = pytest.mark.e2e

EXIT_CODES = {"healthy": 0, "degraded": 1, "critical": 2, "unknown": 3}
LOST = "raftmq_group_lost_messages_total"


def await_health(cluster, verdict, *reasons):
    """Waits until `health` has this verdict and exactly these reasons, and returns what it tells."""

    def told():
        done = cluster.command("health -o json")
        view = json.loads(done.stdout)
        assert done.returncode == EXIT_CODES[view["verdict"]]
        causes = {problem["reason"] for problem in view["problems"]}
        return (view["verdict"], causes) == (verdict, set(reasons)) and view

    try:
        return e2e.await_that(f"{verdict} with {reasons}", SOON, told)
    except e2e.Broken as error:
        raise AssertionError(cluster.command("health").stdout) from error


def await_page(visitor, path, *texts):
    e2e.await_that(f"{texts} at {path}", SOON, lambda: all(text in words(visitor.get(path)) for text in texts))


def follower(brokers):
    return next(name for name in brokers.all_nodes if name not in ("n1", brokers.await_leader()))


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "hung"])
def test_every_display_misses_a_broker(number):
    with names.running("a", members=3) as cluster:
        await_health(cluster, "healthy")
        brokers, lost = cluster["a"], follower(cluster["a"])
        if number == signal.SIGKILL:
            brokers.kill(lost)
        else:
            brokers.signal([lost], number)
        (problem,) = await_health(cluster, "degraded", "MemberLost")["problems"]
        assert (problem["broker"], problem["members"]) == ("a", [lost])
        text = f"{lost} of a: does not answer"
        assert text in cluster.run("cluster list").stdout
        assert text in cluster.run("cluster list -o json").stderr
        top = cluster.result("top")
        assert (top["verdict"], top["brokers"][0]["answering"], top["brokers"][0]["replicas"]) == ("degraded", 2, 3)
        leader = brokers.all_nodes[brokers.await_leader()]["httpAddress"]
        assert f"ready, {lost} does not answer" in cluster.run(f"status --address {leader}").stdout
        await_page(visit(cluster), "/", "The cluster is degraded", text)
        if number == signal.SIGSTOP:
            brokers.signal([lost], signal.SIGCONT)
        else:
            brokers.restart(lost)
        await_health(cluster, "healthy")


def test_every_display_misses_a_broker_name_and_nothing_unknown_is_healthy():
    with names.running("name-a", "name-b") as cluster:
        await_health(cluster, "healthy")
        cluster.kill("name-b")
        await_health(cluster, "critical", "BrokerNameDown")
        visitor = visit({"a": cluster["name-a"]})
        for line in ("cluster list", "top"):
            assert "name-b: is down" in cluster.run(line).stdout
        await_page(visitor, "/", "The cluster is critical", "name-b: is down")
        await_page(visitor, "/name-servers", "name-b critical no broker answers")
        cluster.start("name-b")
        await_health(cluster, "healthy")
        cluster.name_server_process.kill()
        assert await_health(cluster, "unknown", "NameServerDown")["brokers"] == []
        await_page(visitor, "/", "no name server answers", f"name server {cluster.name_server} does not answer")


def test_the_lists_of_other_broker_names_are_shown_while_one_hangs():
    with names.running("a", "b") as cluster:
        await_health(cluster, "healthy")
        cluster.run("group create G")
        cluster["b"].signal(["n1"], signal.SIGSTOP)
        done = cluster.run("group lag -o json")
        others = [cluster.run(line) for line in ("group list", "group show G", "topic list")]
        cluster["b"].signal(["n1"], signal.SIGCONT)
        assert [(row["group"], row["missingBrokers"]) for row in json.loads(done.stdout)] == [("G", ["b"])]
        assert all("broker name b does not answer" in one.stderr for one in (done, *others))


def lost_messages(brokers):
    with Client(brokers) as client:
        return client.lag("stopped", LOST)


def test_a_loss_is_counted_once_when_it_happens_and_outlives_its_leader():
    with names.running("a", members=3) as cluster:
        brokers = cluster["a"]
        cluster.run("topic create T -q 2")
        cluster.run("group create stopped")
        with Client(brokers) as client:
            client.send("T", *[b"x"] * 5, queueId=0)
            client.send("T", *[b"x"] * 3, queueId=1)
            client.commit("stopped", "T", 1)
            client.commit("stopped", "T", 0, queue_id=1)
        cluster.run("topic purge T --yes")
        cluster.run("produce T --body kept --key kept -q 0")
        text = "group stopped has lost 7 unread messages of T"
        assert text in await_health(cluster, "degraded", "MessagesLost")["problems"][0]["message"]
        assert brokers.metric(brokers.await_leader(), "raftmq_messages_skipped_total") == 7
        with Client(brokers) as client:
            lags = [client.lag("stopped"), cluster.result("top")["groups"][0]["lag"]]
        assert [*lags, cluster.result("group lag stopped")["lag"]] == [1, 1, 1]
        await_page(visit(cluster), "/group?name=stopped", "Lag 1 ", "Deleted unread 7")
        trace = cluster.run("message trace T kept")
        assert "has lost unread messages of this topic: 7 were" in trace.stdout + trace.stderr
        cluster.kill("a")
        cluster.start("a")
        assert text in await_health(cluster, "degraded", "MessagesLost")["problems"][0]["message"]
        with Client(brokers) as client:
            client.pull("stopped", "T", 1)
            client.pop("stopped", "T")
        assert lost_messages(brokers) == 7
        assert brokers.metric(brokers.await_leader(), "raftmq_messages_skipped_total") == 0
        cluster.run("group delete stopped --yes")
        await_health(cluster, "healthy")
        assert lost_messages(brokers) == 0


def test_a_lost_message_that_was_popped_is_reported():
    with names.running("a") as cluster, Client(cluster["a"]) as client:
        cluster.run("topic create T -q 1")
        client.send("T", b"x")
        assert len(client.pop("slow", "T", 3000, initMode=0)) == 1
        cluster.run("topic purge T --yes")
        (problem,) = await_health(cluster, "degraded", "MessagesLost")["problems"]
        assert "popped messages were gone" in problem["message"]


def test_a_stuck_group_and_its_dead_letters_are_added_up_over_the_names():
    with names.running("a", "b", healthLagSeconds=1) as cluster:
        for line in ("topic create T -q 1", "group create g", "group reset g T --to 1d --yes"):
            cluster.run(line)
        cluster.run("produce T --body x --count 2 --broker a")
        cluster.run("produce T --body x --count 5 --broker b")
        e2e.await_that("the lag", SOON, lambda: "behind by 7 messages of T" in cluster.command("health").stdout)
        await_page(visit(cluster), "/", "behind by 7 messages", "Consumer lag Consumer group Lag Share g 7")
        cluster.run("cluster config a --set healthLagSeconds=0")
        cluster.run("cluster config b --set healthLagSeconds=0")
        cluster.run("consume T --group g --dead-letter")
        e2e.await_that("the dead letters", SOON, lambda: "has 7 dead letters" in cluster.command("health").stdout)
        cluster.run("group redrive g --yes")
        await_health(cluster, "healthy")


def test_a_secured_cluster_gets_a_replacement_a_broker_and_a_broker_name():
    with secured.cluster("127.0.84") as cluster:
        cluster.init("", 1, 2, 3)
        cluster.start(1)
        e2e.await_that("a word of the wait", SOON, lambda: "waits for its peers: n1 at" in cluster.log(1))
        assert "it waits for its peers" in cluster.command(f"status --address {cluster.host(1)}:5557").stderr
        cluster.start(2, 3)
        cluster.await_healthy(3)
        cluster.run("topic create T -q 1")
        cluster.run("produce T --body kept")
        cluster.kill(2)
        assert "has broker n1 already" in cluster.command(f"init --add {cluster.host(2)}").stderr
        assert "has no broker n7" in cluster.command(f"init --replace n7 {cluster.host(2)}").stderr
        (replace,) = cluster.init("--replace n1", 2)
        cluster.start(2)
        e2e.await_that("a leader", SOON, lambda: cluster.health()["verdict"] == "degraded")
        assert "n1 was removed from the group\nn3 is a voter now\n" in cluster.run(replace)
        cluster.await_healthy(3)
        (add,) = cluster.init("--add", 4)
        cluster.start(4)
        assert "n4 is a voter now" in cluster.run(add)
        assert cluster.init("--add --broker-name broker-b", 5) == []
        cluster.start(5)
        cluster.await_healthy(5)
        cluster.run("produce T --body new --broker broker-b")
        lines = cluster.run("consume T -o json").splitlines()
        assert sorted(json.loads(line)["body"] for line in lines) == ["kept", "new"]
        assert "lost the end of its log" not in cluster.log(2) + cluster.log(4)
        debug_output = re.compile(r"Some\(|=None\b|\w \{ \w+: |=[\[{]")
        assert [line for at in range(1, 6) for line in cluster.log(at).splitlines() if debug_output.search(line)] == []
