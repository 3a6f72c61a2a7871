"""Orders in each state that a trace tells of, made with raw requests."""

import contextlib
import json
import time

import cluster as e2e
import remoting
from delivery import ACK, POP, SOON, VERSION, WITH_EXPRESSION, Client, decode, queue

END_TRANSACTION, LOCK, CHANGE_INVISIBLE_TIME, RECALL, TRACE = 37, 41, 200053, 370, 21114
COMMIT, ROLLBACK = 8, 12
FROM_THE_START = 0
HALF = {"TRAN_MSG": "true", "PGROUP": "shop", "CHECK_IMMUNITY_TIME_IN_SECONDS": "3600"}
# No check ends a transaction, and no election comes without a kill.
SETTINGS = {
    "transactionTimeOut": 3_600_000,
    "recallMessageEnable": "true",
    "enablePropertyFilter": "true",
    "raftElectionTimeoutMinMs": 1500,
    "raftElectionTimeoutMaxMs": 2500,
}


class Shop(Client):
    """Each order has a topic, a group and a key of the same name."""

    def order(self, name, key=None, **properties):
        is_half = "TRAN_MSG" in properties
        header = self.try_send(name, b"order", {"KEYS": key or name, **properties}, sysFlag=4 * is_half)
        assert header["code"] == remoting.SUCCESS, header
        return header["extFields"]

    def end(self, name, sent, decision):
        _, address = remoting.read_id(sent["msgId"])
        fields = {"tranStateTableOffset": sent["queueOffset"], "commitLogOffset": address, "topic": name}
        self.ok(END_TRANSACTION, {"producerGroup": "shop", "commitOrRollback": decision, **fields})

    def join(self, name, expression="*", client=None, kind="TAG", **other):
        subscription = {"topic": name, "subString": expression, "subVersion": 1, "expressionType": kind}
        consumer = {"groupName": name, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING"} | other
        consumer["subscriptionDataSet"] = [subscription]
        body = {"clientID": client or f"{name}@1", "consumerDataSet": [consumer]}
        self.write(remoting.HEART_BEAT, {}, json.dumps(body).encode(), version=VERSION)
        assert self.answer()[0]["code"] == remoting.SUCCESS

    def pull_only(self, name, expression):
        fields = {"queueOffset": 0, "maxMsgNums": 32, "sysFlag": WITH_EXPRESSION, "subscription": expression}
        return decode(self.call(remoting.PULL_MESSAGE, queue(name, name, 0) | fields)[1])

    def take(self, name, invisible_ms=600_000, **other):
        """Pops one message, and returns the fields that acknowledge it."""
        fields = {"maxMsgNums": 1, "invisibleTime": invisible_ms, "pollTime": 0, "initMode": FROM_THE_START}
        header, body = self.call(POP, queue(name, name, -1) | fields | {"bornTime": int(time.time() * 1000)} | other)
        if not body:
            return None
        (message,), answer = decode(body), header["extFields"]
        handle = f"{message.offset} {answer['popTime']} {invisible_ms} {answer['reviveQid']} 0 b 0 {message.offset}"
        return queue(name, name, 0) | {"offset": message.offset, "extraInfo": message.properties.get("POP_CK", handle)}

    def commit_and_wait(self, name, offset):
        self.commit(name, name, offset)
        e2e.await_that("the commit", SOON, lambda: self.offset(name, name) == offset)

    def trace(self, topic, key, **fields):
        return json.loads(self.ok(TRACE, {"topic": topic, "key": key, **fields})[1])


def not_due(shop, name):
    shop.order(name, TIMER_DELAY_SEC="3600")


def delay_level(shop, name):
    shop.order(name, DELAY="18")


def recalled(shop, name):
    handle = shop.order(name, TIMER_DELAY_SEC="3600")["recallHandle"]
    shop.ok(RECALL, {"topic": name, "recallHandle": handle, "producerGroup": "shop"})


def undecided(shop, name):
    shop.order(name, **HALF)


def rolled_back(shop, name):
    shop.end(name, shop.order(name, **HALF), ROLLBACK)


def no_consumer(shop, name):
    shop.commit_and_wait(name, 0)
    shop.end(name, shop.order(name, **HALF), COMMIT)


def filtered(shop, name):
    shop.join(name, "paid")
    shop.order(name, TAGS="new")
    assert not shop.pull_only(name, "paid")
    shop.commit_and_wait(name, 1)


def filtered_pop(shop, name):
    shop.order(name, "other", size="9")
    shop.order(name, size="1")
    shop.order(name, "other", size="9")
    for _ in range(2):
        assert shop.take(name, exp="size > 3", expType="SQL92")


def behind(shop, name):
    shop.order(name, "stuck-order")
    shop.order(name)
    shop.join(name)
    assert shop.take(name, order="true", attemptId="first")


def behind_lock(shop, name):
    shop.order(name, "stuck-order")
    shop.order(name)
    shop.commit_and_wait(name, 0)
    hold_lock(shop, name)


def hold_lock(shop, name):
    shop.join(name)
    queues = [{"brokerName": "b", "queueId": 0, "topic": name}]
    shop.ok(LOCK, {}, json.dumps({"consumerGroup": name, "clientId": f"{name}@1", "mqSet": queues}).encode())


def in_flight(shop, name):
    shop.order(name)
    shop.ok(CHANGE_INVISIBLE_TIME, shop.take(name) | {"invisibleTime": 900_000})


def acknowledged(shop, name):
    shop.order(name)
    assert shop.take(name, invisible_ms=200)
    retry = {"topic": f"%RETRY%{name}_{name}"}
    shop.ok(ACK, e2e.await_that("the second delivery", SOON, lambda: shop.take(name)) | retry)


def passed(shop, name):
    shop.order(name)
    assert shop.pull(name, name)
    shop.commit_and_wait(name, 1)


def retrying(shop, name):
    shop.order(name)
    shop.send_back(name, shop.pull(name, name)[0], 18)
    shop.commit_and_wait(name, 1)


def dead(shop, name):
    shop.order(name)
    shop.send_back(name, shop.pull(name, name)[0], -1)
    shop.commit_and_wait(name, 1)


# With the state, its words on a page, and the kinds of the events.
ORDERS = {
    not_due: ("notDue", "not due", "waiting"),
    delay_level: ("notDue", "not due", "waiting"),
    recalled: ("recalled", "recalled", "waiting"),
    undecided: ("transactionOpen", "transaction open", "waiting"),
    rolled_back: ("rolledBack", "rolled back", "waiting"),
    no_consumer: ("noConsumer", "no consumer", "waiting stored"),
    filtered: ("filtered", "filtered", "stored filtered passed"),
    filtered_pop: ("filtered", "filtered", "stored filtered"),
    behind: ("behind", "behind another message", "stored"),
    behind_lock: ("behind", "behind another message", "stored"),
    in_flight: ("delivered", "delivered", "stored delivered extended"),
    acknowledged: ("acknowledged", "acknowledged", "stored delivered retried delivered acknowledged"),
    passed: ("passed", "offset passed", "stored delivered passed"),
    retrying: ("retrying", "retrying", "stored delivered retried"),
    dead: ("dead", "dead letter", "stored delivered dead"),
}


@contextlib.contextmanager
def open_shop(brokers):
    """Makes all orders under one broker name. Their consumers stay connected."""
    with Shop(brokers) as shop:
        for make in ORDERS:
            shop.topic(make.__name__)
            shop.group(make.__name__)
            make(shop, make.__name__)
        yield shop


def make_dead_letters(shop, group, bodies):
    """Sends them straight to the dead letters, as a client that gives a message up does."""
    shop.topic(f"%DLQ%{group}")
    properties = f"RETRY_TOPIC\1{group}\2"
    for first in range(0, len(bodies), 200):
        some = bodies[first : first + 200]
        for body in some:
            shop.write(remoting.SEND_MESSAGE, remoting.send_fields(f"%DLQ%{group}", properties), body)
        assert {shop.read()[0]["code"] for _ in some} == {remoting.SUCCESS}


def retries(brokers, group):
    with Client(brokers) as client:
        found = []
        while more := client.pull(group, f"%RETRY%{group}", len(found)):
            found += more
    return [message.body for message in found]
