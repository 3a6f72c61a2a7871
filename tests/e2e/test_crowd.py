"""What many groups and transactions cost a broker, counted in log entries and refusals."""

import signal
import time

import pytest

import cluster as e2e
import configured
import crowd
import remoting

pytestmark = pytest.mark.e2e

PULL_NOT_FOUND = 19
# Transactions that may wait for an absent producer.
WAITING_MAX = 4096


def entries(brokers):
    """Returns the index of the last applied entry, once the broker's status has caught up with it."""
    time.sleep(e2e.STATUS_AGE_MAX)
    return brokers.status("n1")["appliedIndex"]


def test_abandoned_transactions_beyond_those_that_may_wait_are_given_up_together():
    count = 1000
    settings = {**crowd.SETTINGS, "transactionCheckMax": 1}
    with crowd.single_broker(settings) as brokers, remoting.Connection(brokers.addresses()[0], 30) as connection:
        crowd.store_halves(connection, ["gone"] * (WAITING_MAX + count))
        before = entries(brokers)
        crowd.set_transaction_timeout(connection, 1)
        ended = "raftmq_transactions_ended_total"
        e2e.await_that("all to be given up", 60, lambda: brokers.metric("n1", ended) == count)
        assert entries(brokers) - before <= count // 10
        assert 0 < brokers.log_of("n1").read_text().count("gave up on half messages") <= count // 100
        assert brokers.metric("n1", "raftmq_transactions_pending") == WAITING_MAX


@pytest.mark.parametrize("hindrance", ["it reads nothing", "its member is paused"])
def test_no_transaction_is_given_up_before_its_producer_at_a_follower_is_asked(hindrance):
    count, body = 300, b"x" * (128 << 10)
    with configured.running_brokers({**crowd.SETTINGS, "transactionCheckMax": 1}) as brokers:
        leader = brokers.await_leader()
        follower = next(name for name in brokers.all_nodes if name != leader)
        address, beside = (brokers.all_nodes[name]["address"] for name in (leader, follower))
        remoting.create_topic(address, crowd.TOPIC, 4)
        with remoting.Connection(address, 30) as admin, remoting.Connection(beside, 30) as producer:
            crowd.store_halves(admin, ["slow"] * count, body)
            crowd.succeed(producer, remoting.HEART_BEAT, {}, crowd.heartbeat("p", [], [], ["slow"]))
            if "paused" in hindrance:
                brokers.signal([follower], signal.SIGSTOP)
            crowd.set_transaction_timeout(admin, 1)
            # Time for a leader that gives them up to do so.
            time.sleep(8)
            given_up = brokers.metric(leader, "raftmq_transactions_ended_total")
            brokers.signal([follower], signal.SIGCONT)
            assert given_up <= (0 if "paused" in hindrance else count // 2)
            asked = set()
            while len(asked) < count:
                asked.add(producer.read()[0]["extFields"]["tranStateTableOffset"])


def test_surplus_transactions_without_a_producer_are_given_up_once_every_member_has_said_so():
    with configured.running_brokers({**crowd.SETTINGS, "transactionCheckMax": 1}) as brokers:
        leader = brokers.await_leader()
        follower = next(name for name in brokers.all_nodes if name != leader)
        brokers.kill(follower)
        address = brokers.all_nodes[leader]["address"]
        remoting.create_topic(address, crowd.TOPIC, 4)
        with remoting.Connection(address, 30) as admin:
            crowd.store_halves(admin, ["gone"] * (WAITING_MAX + 10))
            crowd.set_transaction_timeout(admin, 1)
        ended = "raftmq_transactions_ended_total"
        # Time for a leader that takes a refused connection for an answer to give them up.
        time.sleep(5)
        assert not brokers.metric(leader, ended)
        brokers.restart(follower)
        e2e.await_that("all to be given up", 60, lambda: brokers.metric(leader, ended) == 10)


@pytest.mark.parametrize("pause", [0, 12])
def test_a_producer_at_a_follower_is_asked_when_that_of_the_leader_does_not_answer(pause):
    with configured.running_brokers({**crowd.SETTINGS, "transactionCheckMax": 2}) as brokers:
        leader = brokers.await_leader()
        address = brokers.all_nodes[leader]["address"]
        follower = next(name for name in brokers.all_nodes if name != leader)
        beside = brokers.all_nodes[follower]["address"]
        remoting.create_topic(address, crowd.TOPIC, 4)
        with remoting.Connection(address, 30) as near, remoting.Connection(beside, 30) as far:
            crowd.store_halves(near, ["both"])
            for producer in (near, far):
                crowd.succeed(producer, remoting.HEART_BEAT, {}, crowd.heartbeat("p", [], [], ["both"]))
            brokers.signal([follower], signal.SIGSTOP)
            crowd.set_transaction_timeout(near, 1)
            time.sleep(pause)
            assert not brokers.metric(leader, "raftmq_transactions_ended_total")
            brokers.signal([follower], signal.SIGCONT)
            for producer in (near, far):
                assert producer.read()[0]["extFields"]["tranStateTableOffset"] == "0"


def test_the_groups_of_a_heartbeat_are_created_together():
    groups = [f"g{number}" for number in range(200)]
    with crowd.single_broker({}) as brokers, remoting.Connection(brokers.addresses()[0], 30) as connection:
        before = entries(brokers)
        crowd.succeed(connection, remoting.HEART_BEAT, {}, crowd.heartbeat("c", groups, [crowd.TOPIC]))
        assert entries(brokers) - before <= len(groups) // 2


def test_thousands_of_subscriptions_outlast_a_restart():
    groups, topics = [f"g{number}" for number in range(100)], [f"T{number}" for number in range(50)]
    with crowd.single_broker({}) as brokers:
        address = brokers.addresses()[0]
        for topic in topics:
            remoting.create_topic(address, topic, 1)
        with remoting.Connection(address, 30) as connection:
            for group in groups:
                crowd.succeed(connection, remoting.HEART_BEAT, {}, crowd.heartbeat("c", [group], topics))
        brokers.kill("n1")
        brokers.start()
        pull = {"queueId": 0, "queueOffset": 0, "maxMsgNums": 1, "sysFlag": 0, "commitOffset": 0, "subVersion": 1}
        pull |= {"suspendTimeoutMillis": 0, "expressionType": "TAG"}
        with remoting.Connection(address, 30) as connection:
            asked = ({**pull, "consumerGroup": group, "topic": topic} for group in groups for topic in topics)
            codes = {connection.call(remoting.PULL_MESSAGE, fields)[0]["code"] for fields in asked}
        assert codes == {PULL_NOT_FOUND}
