"""RocketMQ's keys for pops, replies, recalls and system topics take effect, also while the broker runs."""

import contextlib
import json

import pytest

import cluster as e2e
import configured
import pops
import remoting

pytestmark = pytest.mark.e2e

SEND, UPDATE_CONFIG, GET_CONFIG, HEARTBEAT, DELETE_TOPIC = 10, 25, 26, 34, 215
SEND_REPLY, GET_TOPIC, LITE_PULL, RECALL, SET_MODE = 324, 351, 361, 370, 401
NOT_AVAILABLE, NO_PERMISSION = 14, 16
RETRIES = f"%RETRY%{pops.GROUP}_T"


@pytest.fixture
def client():
    with configured.running_brokers({"commitLogPreallocateBytes": 1 << 20}, count=1) as group:
        client = remoting.Client([group.all_nodes["n1"]["address"]])
        remoting.create_topic(client.address(), "T", 6, attributes="+message.type=PRIORITY")
        e2e.await_that("a route", 20, lambda: remoting.master(group.name_server(), "T"))
        yield client
        client.next_replica()


def configure(client, **keys):
    text = "".join(f"{key}={value}\n" for key, value in keys.items())
    remoting.ask(client.address(), UPDATE_CONFIG, body=text.encode())


def send(client, key, priority=0):
    fields = remoting.send_fields("T", f"UNIQ_KEY\x01{key}\x02_SYS_MSG_PRIORITY_\x01{priority}\x02")
    remoting.ask(client.address(), SEND, fields, b"body")


def perm(client, topic):
    """The permission of a topic, or None if it does not exist."""
    header, body = client.call(GET_TOPIC, {"topic": topic})
    return json.loads(body)["perm"] if header["code"] == 0 else None


def leave_for_retry(client, key):
    send(client, key)
    assert pops.pop(client, "T", invisibleTime=100)
    e2e.await_that("the retry topic", 20, lambda: perm(client, RETRIES))
    e2e.await_that("the retry", 20, lambda: remoting.queue_bounds(client.address(), RETRIES, 0)[1])


def test_assignments_follow_the_defaults_unless_the_group_has_a_mode(client):
    def assigned(topic="T"):
        asked = {"topic": topic, "consumerGroup": "g", "clientId": "a"}
        body = json.dumps({**asked, "strategyName": "AVG", "messageModel": "CLUSTERING"}).encode()
        rows = json.loads(client.call(pops.QUERY_ASSIGNMENT, {}, body)[1])["messageQueueAssignments"]
        return rows[0]["mode"], sorted(row["messageQueue"]["queueId"] for row in rows)

    with contextlib.ExitStack() as stack:
        for name in "abc":
            connection = stack.enter_context(contextlib.closing(remoting.Connection(client.address())))
            beat = {"clientID": name, "consumerDataSet": [{"groupName": "g", "subscriptionDataSet": []}]}
            assert connection.call(HEARTBEAT, {}, json.dumps(beat).encode())[0]["code"] == 0
        assert assigned() == ("PULL", [0, 1])
        configure(client, defaultMessageRequestMode="POP")
        assert assigned() == ("POP", [-1])
        assert assigned("%RETRY%g") == ("PULL", [0])
        configure(client, defaultPopShareQueueNum=1)
        assert assigned() == ("POP", [0, 1, 2, 3])
        mode = {"topic": "T", "consumerGroup": "g", "mode": "PULL", "popShareQueueNum": 0}
        remoting.ask(client.address(), SET_MODE, body=json.dumps(mode).encode())
        assert assigned() == ("PULL", [0, 1])
        configure(client, serverLoadBalancerEnable="false")
        assert assigned() == ("PULL", [0, 1, 2, 3, 4, 5])


def test_zero_can_be_the_highest_priority(client):
    configure(client, priorityOrderAsc="false")
    for priority in (3, 0, 5):
        send(client, priority, priority)
    assert [pops.pop(client, "T", maxMsgNums=1)[0].key for _ in range(3)] == [0, 3, 5]


@pytest.mark.parametrize(("probability", "first"), [(0, 2), (100, 1)])
def test_retries_can_come_before_priorities(client, probability, first):
    configure(client, popFromRetryProbabilityForPriority=probability)
    leave_for_retry(client, 1)
    send(client, 2, priority=5)
    assert pops.pop(client, "T", maxMsgNums=1)[0].key == first


@pytest.mark.parametrize(("clear", "stays"), [("true", False), ("false", True)])
def test_retries_can_outlive_their_topic(client, clear, stays):
    configure(client, clearRetryTopicWhenDeleteTopic=clear)
    leave_for_retry(client, 1)
    remoting.ask(client.address(), DELETE_TOPIC, {"topic": "T"})
    assert (perm(client, RETRIES) is not None) == stays


@pytest.mark.parametrize(
    ("key", "name"), [("clusterTopicEnable", "brokerClusterName"), ("brokerTopicEnable", "brokerName")]
)
def test_the_topics_of_cluster_and_broker_can_be_closed_and_opened(client, key, name):
    lines = client.call(GET_CONFIG, {})[1].decode().splitlines()
    topic = dict(line.split("=", 1) for line in lines)[name]
    configure(client, **{key: "false"})
    e2e.await_that("a closed topic", 20, lambda: perm(client, topic) == 1)
    configure(client, **{key: "true"})
    e2e.await_that("an open topic", 20, lambda: perm(client, topic) == 7)


def test_replies_need_not_be_stored(client):
    remoting.create_topic(client.address(), "replies", 1)
    for stored in ("true", "false"):
        configure(client, storeReplyMessageEnable=stored)
        client.call(SEND_REPLY, remoting.send_fields("replies", "REPLY_TO_CLIENT\x01gone\x02"), b"body")
        assert remoting.queue_bounds(client.address(), "replies", 0) == (0, 1)


def test_lite_pulls_can_be_refused(client):
    send(client, 1)
    queue = {"consumerGroup": "g", "topic": "T", "queueId": 0, "queueOffset": 0}
    fields = {**queue, "maxMsgNums": 1, "sysFlag": 4, "subscription": "*"}
    assert client.call(LITE_PULL, fields)[0]["code"] == 0
    configure(client, litePullMessageEnable="false")
    assert client.call(LITE_PULL, fields)[0]["code"] == NO_PERMISSION
    assert client.call(remoting.PULL_MESSAGE, fields)[0]["code"] == 0


def test_a_broker_without_write_permission_can_refuse_recalls(client):
    configure(client, recallMessageEnable="true")
    remoting.create_topic(client.address(), "timers", 1)
    fields = remoting.send_fields("timers", "UNIQ_KEY\x01A\x02TIMER_DELAY_SEC\x01600\x02")
    sent, _ = remoting.ask(client.address(), SEND, fields, b"body")
    recall = {"topic": "timers", "recallHandle": sent["extFields"]["recallHandle"]}
    configure(client, brokerPermission=4, allowRecallWhenBrokerNotWriteable="false")
    assert client.call(RECALL, recall)[0]["code"] == NOT_AVAILABLE
    configure(client, allowRecallWhenBrokerNotWriteable="true")
    assert client.call(RECALL, recall)[0]["code"] == 0
