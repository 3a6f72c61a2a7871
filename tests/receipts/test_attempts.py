"""What a broker has taken and not sent costs no attempt, and a failed FIFO message costs only its own."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

import cluster as e2e
import configured
import messaging
import names
from delivery import ACK, POP, SOON, Client, bodies, command, gather, queue
from messaging import ok, seconds
from support import rolls

pytestmark = pytest.mark.e2e

SHORT_POLL = {"long_polling_timeout": seconds(1)}


def waiting_calls(brokers):
    return brokers.metric(brokers.await_leader(), "raftmq_parked_pulls")


def attempts(received):
    return [(message.body, message.system_properties.delivery_attempt) for message in received]


def test_a_pop_that_times_out_in_a_stall_gives_its_message_back(brokers):
    leader = brokers.await_leader()
    followers = set(brokers.all_nodes) - {leader}
    with Client(brokers) as producer, Client(brokers) as consumer, ThreadPoolExecutor() as pool:
        producer.topic("T", attributes="+dedup.window=10m")
        producer.group("g", retryMaxTimes=0)
        consumer.pop("g", "T")
        waiting = pool.submit(consumer.pop, "g", "T", pollTime=20_000)
        e2e.await_that("the pop to wait", SOON, lambda: waiting_calls(brokers))
        brokers.signal(followers, signal.SIGSTOP)
        try:
            producer.try_send("T", b"tea", {"DEDUP_KEY": "1"})
            assert waiting.result() == []
        finally:
            brokers.signal(followers, signal.SIGCONT)

    def send_again_and_pop():
        with Client(brokers) as client:
            client.try_send("T", b"tea", {"DEDUP_KEY": "1"})
            return client.pop("g", "T")

    assert bodies(gather(1, send_again_and_pop)) == [b"tea"]


def test_a_stopping_follower_passes_on_what_the_leader_has_answered(brokers):
    leader = brokers.await_leader()
    entry = next(name for name in brokers.all_nodes if name != leader)
    with (
        Client(brokers) as producer,
        messaging.Client(brokers.all_nodes[entry]["grpcAddress"]) as consumer,
        ThreadPoolExecutor() as pool,
    ):
        producer.topic("T")
        producer.group("g")
        waiting = pool.submit(consumer.receive, "g", "T", "E2eBroker", long_polling_timeout=seconds(25))
        e2e.await_that("the receive to wait", SOON, lambda: waiting_calls(brokers))
        # The follower wakes with the answer and the signal at once.
        brokers.signal([entry], signal.SIGSTOP)
        producer.send("T", b"tea")
        e2e.await_that("the answer", SOON, lambda: not waiting_calls(brokers))
        brokers.signal([entry], signal.SIGTERM)
        brokers.end([entry], signal.SIGCONT)
        assert attempts(waiting.result().messages) == [(b"tea", 1)]


def test_a_quota_delays_a_simple_consumer_that_rotates_among_broker_names():
    with names.running("a", "b", quotaReceiveBytesPerTopic=10_000) as cluster, Client(cluster["a"]) as producer:
        cluster.run("topic create T -q 1")
        cluster.run("group create g")
        cluster.run("group reset g T --to earliest --yes")
        producer.send("T", *[bytes(20_000)] * 3)
        with messaging.Client(producer.node["grpcAddress"]) as consumer:
            for _ in range(3):
                assert len(ok(consumer.receive("g", "T", "a", long_polling_timeout=seconds(20))).messages) == 1


def test_an_ordered_batch_stays_in_flight_through_a_roll_from_the_last_release():
    with rolls.running(rolls.earlier_broker()) as brokers:
        with Client(brokers) as client, messaging.Client(client.node["grpcAddress"]) as consumer:
            client.topic("T")
            client.group("g", consumeMessageOrderly=True, retryMaxTimes=1)
            client.commit("g", "T", 0)
            for body in (b"A1", b"B1", b"A2", b"B2"):
                client.send("T", body, properties={"__SHARDINGKEY": body[:1].decode()})
            failed, *others = consumer.receive("g", "T", "E2eBroker", invisible_duration=seconds(600)).messages
            ok(consumer.ack("g", *others[:2]))
        for name in brokers.all_nodes:
            brokers.roll(name)
        leader = brokers.await_leader()
        with messaging.Client(brokers.all_nodes[leader]["grpcAddress"]) as consumer:
            ok(consumer.ack("g", others[2]))
            ok(consumer.change_invisible("g", failed, 0))
            for expected in ((b"A1", 2), (b"A2", 1)):
                received = consumer.receive("g", "T", "E2eBroker").messages
                assert attempts(received) == [expected]
                ok(consumer.ack("g", *received))
            assert consumer.receive("g", "T", "E2eBroker", **SHORT_POLL).messages == []


def test_a_waiting_pull_gets_nothing_after_a_pause():
    with configured.running_brokers({}, count=1) as brokers, Client(brokers) as admin, Client(brokers) as consumer:
        admin.topic("T")
        admin.group("g")
        admin.await_route("T")
        pull = {"consumerGroup": "g", "topic": "T", "queueId": 0, "queueOffset": 0, "maxMsgNums": 32}
        consumer.write(11, pull | {"sysFlag": 6, "subscription": "*", "suspendTimeoutMillis": 20_000})
        e2e.await_that("the pull to wait", SOON, lambda: waiting_calls(brokers))
        assert command(brokers, "group", "update", "g", "--enabled", "false").returncode == 0
        admin.send("T", b"tea")
        header, body = consumer.answer()
        assert (header["remark"], body) == ("subscription group no permission, g", b"")


def test_a_replay_from_a_failing_fifo_message_repeats_the_acknowledged_ones_behind_it():
    with configured.running_brokers({}, count=1) as brokers, Client(brokers) as client:
        client.topic("T")
        client.await_route("T")
        client.group("g")
        client.send("T", b"failing", b"b", b"c")
        fields = {"maxMsgNums": 32, "invisibleTime": 600_000, "pollTime": 0, "bornTime": 0, "initMode": 0}
        header, _ = client.call(POP, queue("g", "T", 0) | fields | {"order": "true", "attemptId": "1"})
        for offset in (1, 2):
            receipt = f"0 {header['extFields']['popTime']} 600000 999 0 E2eBroker 0 {offset}"
            client.ok(ACK, queue("g", "T", 0) | {"offset": offset, "extraInfo": receipt})
        assert command(brokers, "group", "reset", "g", "T", "--to", "earliest", "--yes").returncode == 0
        again = client.pop("g", "T", order="true", attemptId="2")
        assert [message.body for message in again] == [b"failing", b"b", b"c"]


def test_the_recipe_for_a_blocking_message_spares_a_group_that_pops():
    with configured.running_brokers({}, count=1) as brokers, Client(brokers) as client:
        client.topic("T")
        client.await_route("T")
        client.send("T", b"failing")
        assert bodies(client.pop("g", "T", initMode=0)) == [b"failing"]
        client.send("T", b"healthy")
        done = command(brokers, "consume", "T", "--group", "g", "--queue", "0", "--max", "1", "--dead-letter")
        assert (done.returncode, "has not failed" in done.stderr) == (1, True)
        assert bodies(client.pop("g", "T")) == [b"healthy"]
