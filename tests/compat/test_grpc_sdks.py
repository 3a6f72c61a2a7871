"""RocketMQ's gRPC SDKs, each with all that it supports. They are unchanged, but for `LitePushStart.java`."""

import concurrent.futures
import time
import traceback

import pytest

import configured
import remoting
import sdks
from certificates import Authority
from peer_tls import CALM

SETTINGS = {
    "enablePropertyFilter": "true",
    "recallMessageEnable": "true",
    "transactionTimeOut": 1000,
    "transactionCheckInterval": 1000,
    "transactionCheckMax": 1000,
    # An election on a busy machine would cause duplicates.
    **CALM,
}
USER, SECRET = "application", "secret-of-application"
RIGHTS = {"Topic:sdk*": "Pub,Sub", "Topic:%DLQ%sdk*": "Sub", "Group:sdk*": "Sub"}


def normal(sdk, new):
    topics = [new.topic(queues=4), new.topic()]
    producer, consumer = sdk.producer(*topics), sdk.consumer("simple", topics[0], new.group())
    fields = {"topic": topics[0], "tag": "付款", "key": "order-1", "color": "grün"}
    sent = {producer.send(body=body, **fields)["id"]: body for body in ("one", "二", "long" * 50_000)}
    for message in consumer.take(3):
        assert message.items() >= {**fields, "body": sent.pop(message["id"]), "attempt": "1"}.items()
    producer.do("close")
    consumer.do("close")


def fifo(sdk, new, kind="simple"):
    topic = new.topic("FIFO", queues=2)
    producer, consumer = sdk.producer(topic), sdk.consumer(kind, topic, new.group(consumeMessageOrderly=True))
    # More than one receive returns, so the rest comes only if acknowledgements work.
    for number in range(40):
        producer.send(topic, number, order=f"order-{number % 2}")
    messages = consumer.take(40)
    for first in range(2):
        numbers = [int(message["body"]) for message in messages if message["order"] == f"order-{first}"]
        assert numbers == list(range(first, 40, 2))


def fifo_push(sdk, new):
    fifo(sdk, new, "push")


def delayed(sdk, new):
    topic = new.topic("DELAY")
    producer, consumer = sdk.producer(topic), sdk.consumer("simple", topic, new.group())
    at = int(time.time()) + 3
    sent = producer.send(topic, "later", at=at)
    (message,) = consumer.take(1)
    assert message["id"] == sent["id"] and message["time"] >= at


def transactions(sdk, new):
    topic = new.topic("TRANSACTION")
    producer = sdk.producer(topic)
    for end in ("rollback", "commit", "open"):
        producer.send(topic, end, transaction=end)
    assert sdk.consumer("simple", topic, new.group()).bodies(2) == ["commit", "open"]


def filters(sdk, new):
    topic = new.topic()
    producer = sdk.producer(topic)
    # Aa and BB have the same hash code.
    for tag, color in (("BB", "red"), ("Aa", "blue"), ("C", "blue"), ("D", "red")):
        producer.send(topic, tag, tag=tag, color=color)
    assert sdk.consumer("simple", topic, new.group(), filter="Aa||D").bodies(2) == ["Aa", "D"]
    assert sdk.consumer("simple", topic, new.group(), filter="color = 'red'", sql=True).bodies(2) == ["BB", "D"]


def invisible_time(sdk, new):
    topic = new.topic()
    sent, consumer = sdk.producer(topic).send(topic, "again"), sdk.consumer("simple", topic, new.group())
    (message,) = consumer.take(1, ack=False)
    for seconds in (3600, 1):
        consumer.settle("change", message, invisible=seconds)
    assert consumer.take(1)[0].items() >= {"id": sent["id"], "topic": topic, "attempt": "2"}.items()


def dead_letters(sdk, new, order=None):
    topic = new.topic("FIFO" if order else "NORMAL")
    policy = {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [1000]}}
    group = new.group(retryMaxTimes=1, consumeMessageOrderly=bool(order), groupRetryPolicy=policy)
    producer, consumer = sdk.producer(topic), sdk.consumer("push", topic, group, filter="wanted")
    for body, tag in (("filtered", "other"), ("poison", "wanted"), ("sound", "wanted")):
        producer.send(topic, body, tag=tag, order=order)
    bodies = consumer.bodies(3)
    assert (bodies if order else sorted(bodies)) == ["poison", "poison", "sound"]
    new.await_topic(f"%DLQ%{group}")
    assert sdk.consumer("simple", f"%DLQ%{group}", new.group()).take(1, ack=False)[0]["body"] == "poison"
    assert consumer.inbox.empty()


def fifo_dead_letters(sdk, new):
    dead_letters(sdk, new, "order")


def recall(sdk, new):
    topic = new.topic("DELAY")
    producer = sdk.producer(topic)
    # On a busy machine the message may be due before the recall arrives.
    for delay in (4, 15, 60):
        at = int(time.time()) + delay
        sent = producer.send(topic, "recalled", at=at, tag=delay)
        try:
            assert producer.do("recall", topic=topic, handle=sent["handle"])["id"] == sent["id"]
        except sdks.Failed:
            assert time.time() >= at - 1
        if time.time() < at - 1:
            break
    producer.send(topic, "kept", at=at + 1, tag=delay)
    assert sdk.consumer("simple", topic, new.group(), filter=delay).bodies(1) == ["kept"]


def priority(sdk, new):
    topic = new.topic("PRIORITY", queues=4)
    producer = sdk.producer(topic)
    # Node cannot send the priority 0.
    for level in (1, 3, 2):
        producer.send(topic, level, priority=level)
    assert sdk.consumer("simple", topic, new.group()).bodies(3) == ["3", "2", "1"]


def lite_simple(sdk, new, kind="lite_simple"):
    topic = new.topic("LITE")
    producer, group = sdk.producer(topic), new.group(attributes={"+lite.bind.topic": topic}, consumeMessageOrderly=True)
    consumers = {lite: sdk.consumer(kind, topic, group, lite=lite) for lite in ("ann", "bob")}
    for number in range(3):
        for lite in ("nobody", *consumers):
            producer.send(topic, f"{lite} {number}", lite=lite)
        for lite, consumer in consumers.items():
            assert consumer.bodies(1) == [f"{lite} {number}"]


def lite_push(sdk, new):
    lite_simple(sdk, new, "lite_push")


def refused(sdk, new):
    rights = {"Topic:sdk_MIXED*": "Pub", "Topic:sdk_NORMAL*": "Sub"}
    new.create(remoting.create_user, "reader", SECRET, rights)
    own, topic = new.topic("MIXED"), new.topic()
    for wrong in ({"secret": "wrong"}, {"user": None, "secret": None}, {"user": "reader"}):
        # Python only logs why it got no route, and Spring why a send failed.
        with pytest.raises(sdks.Failed, match=r"(?i)unauthorized|40100|failed to fetch topic:|no receipt"):
            sdk.producer(own, **wrong).send(topic, "refused")
    sdk.producer(topic).send(topic, "allowed")
    assert sdk.consumer("simple", topic, new.group()).bodies(1) == ["allowed"]


BASIC = [delayed, transactions, normal, fifo, filters]
CLASSIC = [dead_letters, fifo_dead_letters, fifo_push, invisible_time, *BASIC]
RECENT = [*CLASSIC, recall, priority, lite_push]
SCENARIOS = {
    "sdk52": [*RECENT, lite_simple],
    "sdk50": CLASSIC,
    "spring": CLASSIC,
    "python": [*RECENT, lite_simple],
    "node": RECENT,
    "rust": BASIC,
}


def followers_first(brokers):
    leader = brokers.await_leader()
    return [node["grpcAddress"] for node in sorted(brokers.nodes().values(), key=lambda node: node["name"] == leader)]


def run(name, brokers, scenarios, **options):
    """Runs scenarios side by side, because they mostly wait."""
    new = sdks.Resources(brokers)
    with (
        sdks.running_driver(name, brokers.folder, timeout=30, **options) as sdk,
        concurrent.futures.ThreadPoolExecutor(8) as pool,
    ):
        runs = {scenario.__name__: pool.submit(scenario, sdk, new) for scenario in scenarios}
    errors = {scenario: done.exception() for scenario, done in runs.items() if done.exception()}
    for error in errors.values():
        traceback.print_exception(error)
    assert not list(errors)


@pytest.mark.compat_full
@pytest.mark.parametrize("name", SCENARIOS)
def test_without_security(name):
    with configured.running_brokers(SETTINGS) as brokers:
        addresses = followers_first(brokers)
        # Node takes no list.
        endpoints = {"node": addresses[0], "rust": ",".join(addresses)}
        run(name, brokers, SCENARIOS[name], endpoints=endpoints.get(name, ";".join(addresses)))


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.compat, pytest.mark.basic])
        if name == "sdk52"
        else pytest.param(name, marks=pytest.mark.compat_full)
        for name in SCENARIOS
    ],
)
def test_with_tls_and_credentials(name, tmp_path):
    authority = Authority(tmp_path)
    pair = authority.issue("server")
    tls = {
        "tls.server.mode": "enforcing",
        "tls.test.mode.enable": "false",
        "tls.server.certPath": pair.cert,
        "tls.server.keyPath": pair.key,
    }
    with configured.running_brokers(SETTINGS | configured.SECURED | tls) as brokers:
        sdks.Resources(brokers).create(remoting.create_user, USER, SECRET, RIGHTS)
        brokers.await_all_equal()
        security = {"tls": True, "ca_file": authority.cert, "user": USER, "secret": SECRET}
        run(name, brokers, [refused, *SCENARIOS[name]], endpoints=followers_first(brokers)[0], **security)
