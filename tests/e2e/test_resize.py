"""Resizing an ordered topic, with raw requests. `growing.py` does it under the traffic of real clients."""

import concurrent.futures
import signal
import time

import pytest

import cluster as e2e
import messaging
import names
import remoting
from delivery import SOON, Client

pytestmark = pytest.mark.e2e

BUSY = 2


def status(cluster):
    return cluster.result("topic resize T --no-wait")


def await_status(cluster, phase, words=""):
    def is_there():
        now = status(cluster)
        return now["phase"] == phase and words in " ".join(now["waitsFor"])

    e2e.await_that(f"{phase} {words}", SOON, is_there)


def send_over_grpc(cluster, name, key, **properties):
    message = messaging.message("T", key.encode(), properties, message_type="FIFO", message_group=key)
    with messaging.Client(cluster[name].all_nodes[cluster[name].await_leader()]["grpcAddress"]) as client:
        return messaging.code(client.call("SendMessage", messages=[message]))


def with_backlog(cluster, name="a"):
    """Creates the topic, in whose first queue under this name group g has one message left."""
    cluster.run("topic create T --type fifo -q 2")
    with Client(cluster[name]) as client:
        client.group("g")
        client.commit("g", "T", 0)
        client.send("T", b"first")
    time.sleep(1.2)


def catch_up(cluster, name="a", offset=1):
    with Client(cluster[name]) as client:
        client.commit("g", "T", offset)


def serve_own_order(cluster, queues):
    cluster.run("cluster namesrv-config --set orderMessageEnable=true")
    with remoting.Connection(cluster.name_server) as connection:
        connection.call(100, {"namespace": "ORDER_TOPIC_CONFIG", "key": "T", "value": queues})


def test_keys_move_once_a_stopped_group_has_caught_up_although_leaders_die():
    with names.running("a", members=3) as cluster:
        with_backlog(cluster)
        cluster.add("b")
        cluster.await_current()
        assert cluster.queues("T") == "a:2"
        cluster.run("topic resize T --queues 3 --on a,b --no-wait")
        await_status(cluster, "preparing", "consumer group g")
        with Client(cluster["b"]) as client:
            assert "out of date" in client.try_send("T", b"too early")["remark"]
        old = cluster["a"].await_leader()
        cluster["a"].kill(old)
        await_status(cluster, "preparing", "consumer group g")
        assert cluster.queues("T") == cluster.queues("T", "GO") == "a:2"
        cluster["a"].restart(old)
        catch_up(cluster)
        await_status(cluster, "switched")
        cluster["a"].kill(cluster["a"].await_leader())
        await_status(cluster, "switched", "producers")
        assert cluster.queues("T") == cluster.queues("T", "GO") == "a:3 b:3"
        assert {send_over_grpc(cluster, "b", f"key{number}") for number in range(12)} == {"OK"}
        with Client(cluster["a"]) as client:
            assert client.try_send("T", b"by an old route")["code"] == BUSY
        assert cluster.result("topic resize T")["queues"] == {"a": 3, "b": 3}
        with Client(cluster["b"]) as client:
            client.send("T", b"by the new route", queueId=2)


def test_sends_go_on_after_a_switch_although_the_owner_is_down():
    with names.running("a", "b") as cluster, Client(cluster["b"]) as client:
        cluster.run("topic create T --type fifo -q 1 --broker b")
        client.send("T", b"first")
        cluster.run("topic resize T --queues 2 --no-wait")
        await_status(cluster, "switched", "producers")
        cluster.kill("a")
        assert client.try_send("T", b"by an old route")["code"] == BUSY
        e2e.await_that("a send", 60, lambda: client.try_send("T", b"second", queueId=1)["code"] == remoting.SUCCESS)


def test_a_drain_waits_for_consumers_although_routes_cannot_be_checked():
    with names.running("a", "b") as cluster:
        with_backlog(cluster, "b")
        serve_own_order(cluster, "a:2;b:2")
        cluster.run(f"admin drain --notice 1s --address {cluster['b'].all_nodes['n1']['httpAddress']}")
        await_status(cluster, "preparing", "consumer group g")
        catch_up(cluster, "b")
        await_status(cluster, "switched")


@pytest.mark.parametrize(
    "lines",
    [
        ["topic update T --perm r", "topic resize T -q 4 --no-wait", "topic update T --perm rw"],
        ["topic resize T --on a,b --no-wait", "topic update T --perm r", "topic update T --perm rw"],
        ["topic update T --spread true"],
        ["cluster copy a b"],
        ["topic create T --type fifo --broker b"],
        ["topic update T -q 4 --broker a"],
        ["topic resize T -q 4 --no-wait", "topic update T --attribute resize.pause=10 --broker a"],
    ],
    ids=["closed", "reopened", "spread", "copied", "added", "changed-here", "written-back"],
)
def test_other_changes_move_no_key_past_a_backlog(lines):
    with names.running("a") as cluster:
        with_backlog(cluster)
        cluster.add("b")
        cluster.await_current()
        for line in lines:
            cluster.run(line)
        await_status(cluster, "preparing", "consumer group g")
        assert cluster.queues("T") == "a:2"


def test_a_seal_is_lifted_if_a_group_does_not_finish_and_loses_no_send():
    with names.running("a") as cluster, concurrent.futures.ThreadPoolExecutor(1) as pool:
        cluster.run("topic create T --type fifo -q 1 --attribute resize.pause=8 --attribute dedup.window=600")
        with Client(cluster["a"]) as client:
            client.group("g")
            client.commit("g", "T", 0)
            client.send("T", b"first")
            cluster.run("topic resize T --queues 2 --no-wait")
            await_status(cluster, "sealed")
            assert client.try_send("T", b"second", {"DEDUP_KEY": "once"})["code"] == BUSY
            held = pool.submit(send_over_grpc, cluster, "a", "held")
            await_status(cluster, "preparing", "consumer group g")
            assert held.result() == "OK"
            client.send("T", b"second", properties={"DEDUP_KEY": "once"})
            assert [one.body for one in client.pull("g", "T")] == [b"first", b"held", b"second"]
        cluster.run("topic resize T --cancel")
        assert cluster.queues("T") == "a:1"


def test_a_drain_moves_keys_in_order_and_takes_their_messages_until_then():
    with names.running("a", "b") as cluster:
        with_backlog(cluster, "b")
        address = f"--address {cluster['b'].all_nodes['n1']['httpAddress']}"
        cluster.run(f"admin drain --notice 1s {address}")
        e2e.await_that("the drain", SOON, lambda: "ordered topic T to move" in cluster.run(f"status {address}").stdout)
        cluster.run("cluster writable b off")
        assert cluster.queues("T") == cluster.queues("T", "GO") == "a:2 b:2"
        with Client(cluster["b"]) as client:
            client.send("T", b"second")
        catch_up(cluster, "b", 2)
        await_status(cluster, "switched", "producers")
        assert cluster.queues("T") == "a:2"


def test_a_change_of_permission_by_mqadmin_keeps_the_order_and_the_names_of_a_topic():
    with names.running("a", "b") as cluster:
        cluster.run("topic create T --order true -q 2")
        cluster.run("topic resize T --on a")
        with Client(cluster["a"]) as other:
            other.send("T", b"first")
        for perm in (4, 6):
            remoting.create_topic(cluster["b"].all_nodes["n1"]["address"], "T", 2, perm=perm, order="false")
            assert (status(cluster)["wanted"], cluster.config("a", "T")["order"]) == ({"a": 2}, True)


@pytest.mark.release
def test_the_wait_for_routes_begins_again_when_the_name_server_has_been_away():
    with names.running("a") as cluster, Client(cluster["a"]) as client:
        with_backlog(cluster)
        catch_up(cluster)
        cluster.run("topic resize T -q 3 --no-wait")
        await_status(cluster, "switched", "producers")
        switched = time.monotonic()
        cluster.name_server_process.send_signal(signal.SIGSTOP)
        time.sleep(8)
        cluster.name_server_process.send_signal(signal.SIGCONT)
        time.sleep(switched + 37 - time.monotonic())
        assert client.try_send("T", b"by the old route")["code"] == BUSY
        await_status(cluster, "done")


def test_a_lite_topic_that_nobody_has_read_holds_up_a_resize_and_a_drain():
    with names.running("a", "b") as cluster:
        cluster.run("topic create T --type lite -q 2 --broker a")
        cluster.run("group create g --attribute lite.bind.topic=T")
        with Client(cluster["a"]) as client:
            client.send("T", b"first", properties={"__LITE_TOPIC": "chat"})
        time.sleep(1.2)
        cluster.run("topic resize T --on b --no-wait")
        await_status(cluster, "preparing", "consumer group g")
        address = cluster["a"].all_nodes["n1"]["httpAddress"]
        cluster.run(f"admin drain --notice 1s --address {address}")
        waits = lambda: "lite topics of T" in cluster.command(f"status --address {address}").stdout  # noqa: E731
        e2e.await_that("the drain to name it", SOON, waits)


def test_a_producer_may_have_the_route_of_a_topic_before_its_first_message():
    with names.running("a") as cluster, Client(cluster["a"]) as client:
        cluster.run("topic create T --type fifo -q 2")
        assert cluster.result("topic resize T -q 3")["phase"] == "done"
        client.ok(remoting.HEART_BEAT, {}, b'{"clientID":"p","producerDataSet":[{"groupName":"p"}]}')
        cluster.run("topic resize T -q 4 --no-wait")
        await_status(cluster, "switched", "producers")


def test_an_empty_topic_gets_a_name_at_once_only_while_it_is_being_created():
    with names.running("a", "b") as cluster, Client(cluster["a"]) as client:
        client.ok(remoting.HEART_BEAT, {}, b'{"clientID":"p","producerDataSet":[{"groupName":"p"}]}')
        addresses = [cluster[name].all_nodes["n1"]["address"] for name in "ab"]
        for topic, pause in (("U", 0), ("T", 2.5)):
            remoting.create_topic(addresses[0], topic, 2, attributes="+message.type=FIFO")
            time.sleep(pause)
            remoting.create_topic(addresses[1], topic, 2, attributes="+message.type=FIFO")
        assert cluster.result("topic resize U --no-wait")["phase"] == "done"
        await_status(cluster, "switched", "producers")


def test_a_resize_onto_a_closed_name_is_refused():
    with names.running("a", "b") as cluster:
        cluster.run("topic create T --type fifo -q 2")
        cluster.run("topic update T --perm r --broker b")
        for change in ("--on b", "--on a,b", "--spread"):
            assert "takes no sends under b" in cluster.run(f"topic resize T {change}", 1).stderr


def test_what_cannot_be_resized_in_order_is_refused():
    with names.running("a") as cluster:
        cluster.run("topic create plain")
        cluster.run("topic create T --type fifo")
        assert "is not ordered" in cluster.run("topic resize plain -q 2", 1).stderr
        assert "nobody is not in the catalog" in cluster.run("topic resize T --on nobody", 1).stderr
        serve_own_order(cluster, "a:8")
        assert "orderTopicConf of its own" in cluster.run("topic resize T -q 2", 1).stderr


def grpc_client(cluster):
    return messaging.Client(cluster["a"].all_nodes["n1"]["grpcAddress"])


def test_a_group_that_filters_does_not_hold_up_a_resize():
    with names.running("a") as cluster, grpc_client(cluster) as consumer, Client(cluster["a"]) as client:
        cluster.run("topic create T --type fifo -q 1")
        client.group("g", consumeMessageOrderly=True)
        client.commit("g", "T", 0)
        only_a = {
            "filter_expression": {"type": "TAG", "expression": "A"},
            "long_polling_timeout": messaging.seconds(60),
        }
        poll = consumer.start_receive("g", "T", timeout=2 * SOON, **only_a)
        client.send("T", b"unwanted", properties={"TAGS": "B"})
        cluster.run("topic resize T -q 2 --no-wait")
        await_status(cluster, "switched")
        assert poll.is_active(), "the end of the poll has committed, and not the resize"
        poll.cancel()


@pytest.mark.parametrize("has_moved", [False, True], ids=["quiet", "moved"])
def test_a_simple_consumer_that_asks_a_name_without_messages_gets_those_of_another(has_moved):
    with names.running("a", "b") as cluster, grpc_client(cluster) as consumer, Client(cluster["b"]) as client:
        cluster.run("topic create T --type fifo -q 1")
        client.group("g", consumeMessageOrderly=True)
        client.commit("g", "T", 0)
        if has_moved:
            cluster.run("topic update T --attribute resize.wait=1")
            cluster.run("topic resize T --on b")
        client.send("T", b"waiting")
        (waiting,) = consumer.receive("g", "T", "a").messages
        poll = consumer.start_receive("g", "T", "a", long_polling_timeout=messaging.seconds(20))
        messaging.ok(consumer.ack("g", waiting))
        client.send("T", b"later")
        (later,) = messaging.Received(poll).messages
        assert [waiting.body, later.body] == [b"waiting", b"later"]
        messaging.ok(consumer.ack("g", later))
        assert client.offset("g", "T") == 2


def test_the_topic_says_how_long_producers_get_for_the_new_route():
    with names.running("a") as cluster, Client(cluster["a"]) as client:
        cluster.run("topic create T --type fifo -q 1 --attribute resize.wait=3600")
        client.send("T", b"first")
        cluster.run("topic resize T -q 2 --no-wait")
        await_status(cluster, "switched", "for 3600 s (attribute resize.wait)")
        assert client.try_send("T", b"by an old route")["code"] == BUSY
        cluster.run("topic update T --attribute resize.wait=1")
        await_status(cluster, "done")
        client.send("T", b"by the new route", queueId=1)
