"""The requests that `java_differential.py` sends to a Java server and to RaftMQ, and how each is varied.

A case is a request as a stock client or tool sends it. `$T`, `$G` and `$C` in it stand for a topic, a group and a
client id of its own, so that no case sees the effects of another.
"""

import copy
import dataclasses
import json

import remoting

BROKER = "broker"
NAMESRV = "namesrv"

# Encoded properties: key U+0001 value U+0002.
PROPERTIES = "UNIQ_KEY\x017F00000100012A139A4E0A8C1C5C0000\x02WAIT\x01true\x02TAGS\x01TagA\x02KEYS\x01k1\x02"


@dataclasses.dataclass
class Request:
    """A request. A body that is not bytes is sent as JSON."""

    code: int
    fields: dict = dataclasses.field(default_factory=dict)
    body: object = b""
    server: str = BROKER
    # Whether `extFields` is sent unchanged: null, or with values that are not strings, as some clients do.
    raw_fields: bool = False
    # The number of 5.5.0 in RocketMQ's version table.
    version: int = 513
    # (field, value): the request is repeated until this field of the answer has this value.
    until: tuple = ()
    # How long it is repeated. Unit: seconds.
    patience: float = 2.5
    # The part of the answer's body that is compared: the path to one value, or names of lines in a properties text.
    # Empty: everything.
    part: tuple = ()
    # Whether numbers and units in the body may differ.
    form_only: bool = False

    def encoded(self):
        """Returns the body as bytes."""
        if isinstance(self.body, bytes):
            return self.body
        return json.dumps(self.body, separators=(",", ":")).encode()


@dataclasses.dataclass
class Case:
    """A request, the requests sent before it on the same connection, and those that show its effect."""

    name: str
    request: Request
    before: list = dataclasses.field(default_factory=list)
    after: list = dataclasses.field(default_factory=list)
    # Whether the request is also sent with each of its fields changed.
    vary: bool = True


def send_fields(topic="$T", properties=PROPERTIES, **other):
    """Returns the header fields of a send with long names."""
    always = {"producerGroup": "$P", "bornTimestamp": 1700000000000, "flag": 7}
    return remoting.send_fields(topic, properties, **{**always, **other})


LETTERS = {
    "producerGroup": "a",
    "topic": "b",
    "defaultTopic": "c",
    "defaultTopicQueueNums": "d",
    "queueId": "e",
    "sysFlag": "f",
    "bornTimestamp": "g",
    "flag": "h",
    "properties": "i",
    "reconsumeTimes": "j",
    "unitMode": "k",
    "batch": "m",
}


def short_fields(**other):
    """Returns the header fields of a send with short names."""
    return {LETTERS[name]: value for name, value in send_fields(**other).items()}


def pull_fields(**other):
    """Returns the header fields of a pull without long polling."""
    return {
        "consumerGroup": "$G",
        "topic": "$T",
        "queueId": 0,
        "queueOffset": 0,
        "maxMsgNums": 32,
        "sysFlag": 4,
        "commitOffset": 0,
        "suspendTimeoutMillis": 0,
        "subscription": "*",
        "subVersion": 0,
        "expressionType": "TAG",
        **other,
    }


def topic_fields(topic="$T", **other):
    """Returns the header fields of a request that creates a topic."""
    return {
        "topic": topic,
        "defaultTopic": "TBW102",
        "readQueueNums": 2,
        "writeQueueNums": 2,
        "perm": 6,
        "topicFilterType": "SINGLE_TAG",
        "topicSysFlag": 0,
        "order": "false",
        **other,
    }


def group_config(**other):
    """Returns the configuration of a group with all fields that Java clients send."""
    return {
        "attributes": {},
        "brokerId": 0,
        "consumeBroadcastEnable": True,
        "consumeEnable": True,
        "consumeFromMinEnable": True,
        "consumeMessageOrderly": False,
        "consumeTimeoutMinute": 15,
        "groupName": "$G",
        "groupRetryPolicy": {"type": "CUSTOMIZED"},
        "groupSysFlag": 0,
        "notifyConsumerIdsChangedEnable": True,
        "retryMaxTimes": 16,
        "retryQueueNums": 1,
        "whichBrokerWhenConsumeSlowly": 1,
        **other,
    }


def subscription(**other):
    """Returns one subscription of a consumer."""
    return {
        "classFilterMode": False,
        "codeSet": [2598919],
        "expressionType": "TAG",
        "subString": "TagA",
        "subVersion": 1700000000000,
        "tagsSet": ["TagA"],
        "topic": "$T",
        **other,
    }


def heartbeat(**other):
    """Returns the heartbeat of a client that produces and consumes."""
    return {
        "clientID": "$C",
        "consumerDataSet": [
            {
                "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
                "consumeType": "CONSUME_PASSIVELY",
                "groupName": "$G",
                "messageModel": "CLUSTERING",
                "subscriptionDataSet": [subscription()],
                "unitMode": False,
            }
        ],
        "heartbeatFingerprint": 0,
        "producerDataSet": [{"groupName": "$P"}],
        "withoutSub": False,
        **other,
    }


# A topic configuration as it appears in bodies.
TOPIC_CONFIG = {
    "attributes": {},
    "order": False,
    "perm": 6,
    "readQueueNums": 3,
    "topicFilterType": "SINGLE_TAG",
    "topicName": "$T",
    "topicSysFlag": 0,
    "writeQueueNums": 3,
}

FIRST_PLACE = {"gen": 0, "queueId": 0, "bname": "broker-a", "logicOffset": 0, "startOffset": 0, "endOffset": -1}
FIRST_MAPPING = {
    "topic": "$T",
    "scope": "__global__",
    "totalQueues": 1,
    "bname": "broker-a",
    "epoch": 1,
    "hostedQueues": {"0": [FIRST_PLACE]},
}

# The requests that most cases start with.
TOPIC = Request(17, topic_fields())
GROUP = Request(200, {}, group_config())
MESSAGE = Request(310, short_fields(), b"one")
OFFSET = Request(15, {"consumerGroup": "$G", "topic": "$T", "queueId": 0, "commitOffset": 1})
BEAT = Request(34, {}, heartbeat())
LOCK = {"consumerGroup": "$G", "clientId": "$C", "onlyThisBroker": False}
QUEUES = [{"brokerName": "broker-a", "queueId": queue, "topic": "$T"} for queue in (0, 1)]

# Requests that show the effect of another one.
SHOW_TOPIC = Request(351, {"topic": "$T"})
SHOW_GROUP = Request(352, {"group": "$G"})
SHOW_MESSAGES = Request(11, pull_fields())
SHOW_OFFSET = Request(14, {"consumerGroup": "$G", "topic": "$T", "queueId": 0})
SHOW_MEMBERS = Request(203, {"consumerGroup": "$G"})
SHOW_SUBSCRIPTION = Request(345, {"group": "$G", "topic": "$T"})
SHOW_LOCKED = Request(41, {}, {**LOCK, "clientId": "other", "mqSet": QUEUES})

QUEUE = {"topic": "$T", "queueId": 0}
RETRY = {"topic": "%RETRY%$G", "queueId": 0}
DEAD = {"topic": "%DLQ%$G", "queueId": 0}
OF_GROUP = {"consumerGroup": "$G", **QUEUE}
# The Java broker makes a message visible shortly after acknowledging it.
SHOWN = Request(30, {"topic": "$T", "queueId": 0}, until=("offset", "2"))
FULL = [TOPIC, GROUP, MESSAGE, MESSAGE, SHOWN]


def batch_body():
    """Returns the body of a batch of two messages."""
    one = b""
    for body in (b"b1", b"b2"):
        tail = b"\0\0\0\0" * 3 + len(body).to_bytes(4, "big") + body + (0).to_bytes(2, "big")
        one += (len(tail) + 4).to_bytes(4, "big") + tail
    return one


HALF_PROPERTIES = PROPERTIES + "TRAN_MSG\x01true\x02PGROUP\x01$P\x02"
HALF = Request(310, short_fields(sysFlag=4, properties=HALF_PROPERTIES), b"half")
ONE_SHOWN = Request(30, {"topic": "$T", "queueId": 0}, until=("offset", "1"))


def end_transaction(decision, **other):
    """Returns a request that ends the transaction begun by the last send: 8 commits, 12 rolls back."""
    fields = {
        "topic": "$T",
        "producerGroup": "$P",
        "tranStateTableOffset": "$Q",
        "commitLogOffset": "$S",
        "commitOrRollback": decision,
        "fromTransactionCheck": "false",
        "msgId": "7F00000100012A139A4E0A8C1C5C0000",
        "transactionId": "7F00000100012A139A4E0A8C1C5C0000",
    }
    return Request(37, {**fields, **other})


LATER = Request(310, short_fields(properties=PROPERTIES + "TIMER_DELAY_SEC\x0160\x02"), b"later")


def recall(handle, **other):
    """Returns a request that recalls a timer message; `$H` is the handle of the last one."""
    return Request(370, {"producerGroup": "$P", "topic": "$T", "recallHandle": handle, **other})


RECALL = recall("$H")

REGISTER = Request(
    103,
    {
        "brokerName": "$G",
        "brokerAddr": "$G:10",
        "clusterName": "$C",
        "haServerAddr": "127.0.0.1:11",
        "brokerId": 0,
        "compressed": "false",
    },
    {
        "filterServerList": [],
        "topicConfigSerializeWrapper": {
            "dataVersion": {"counter": 1, "stateVersion": 0, "timestamp": 1700000000000},
            "topicConfigTable": {
                "$T": TOPIC_CONFIG,
                # With a single topic, the Java name server ignores a broker that it does not know yet.
                "$T-2": {**TOPIC_CONFIG, "topicName": "$T-2"},
            },
            "topicQueueMappingDetailMap": {},
            "topicQueueMappingInfoMap": {},
        },
    },
    server=NAMESRV,
)
ROUTE = Request(105, {"topic": "$T"}, server=NAMESRV)
PLACE = {"brokerName": "$G", "brokerAddr": "$G:10", "clusterName": "$C", "brokerId": 0}

# Settings that `mqadmin exportConfigs` and the dashboard read. All other settings have values of their own in RaftMQ.
PICKED_KEYS = (
    "autoCreateSubscriptionGroup",
    "autoCreateTopicEnable",
    "brokerClusterName",
    "brokerId",
    "brokerName",
    "brokerPermission",
    "brokerRole",
    "fileReservedTime",
    "maxMessageSize",
    "messageDelayLevel",
    "msgTraceTopicName",
    "slaveReadEnable",
    "traceOn",
    "traceTopicEnable",
)
NAMESRV_KEYS = ("enableAllTopicList", "enableTopicList", "orderMessageEnable", "waitSecondsForService")
NAMESRV_CONFIG = Request(319, server=NAMESRV, part=NAMESRV_KEYS)

UNIQUE_KEY = "7F00000100012A139A4E0A8C1C5C0000"
BY_UNIQUE_KEY = {"_UNIQUE_KEY_QUERY": "true"}


def query_fields(key, **other):
    """Returns the header fields of a query by key."""
    always = {"topic": "$T", "key": key, "maxNum": 32, "beginTimestamp": 0, "endTimestamp": 1900000000000}
    return {**always, **other}


CASES = [
    Case("send", Request(10, send_fields(), b"one"), [TOPIC, GROUP], [SHOW_MESSAGES]),
    Case("send v2", Request(310, short_fields(), b"one"), [TOPIC, GROUP], [SHOW_MESSAGES]),
    Case(
        "send with the receipt of another message",
        Request(310, short_fields(properties=PROPERTIES + "POP_CK\x015 1700000000000 60000 0 0 broker-a 0 5\x02"), b"one"),
        [TOPIC, GROUP],
        [SHOW_MESSAGES],
        vary=False,
    ),
    Case("send to a topic that is missing", Request(310, short_fields(), b"one"), [GROUP], [SHOW_TOPIC]),
    Case(
        "send a batch",
        Request(320, short_fields(batch="true"), batch_body()),
        [TOPIC, GROUP],
        [SHOW_MESSAGES],
    ),
    *(
        Case(
            f"send a batch with {name}",
            Request(320, short_fields(batch="true", properties=PROPERTIES + f"{name}\x01{value}\x02"), batch_body()),
            [TOPIC, GROUP],
            [SHOW_MESSAGES],
            vary=False,
        )
        for name, value in (("DELAY", "1"), ("TRAN_MSG", "true"), ("WAIT", "false"))
    ),
    Case("send to a retry topic", Request(310, short_fields(topic="%RETRY%$G"), b"one"), [GROUP], vary=False),
    Case("send to a retry topic of nobody", Request(310, short_fields(topic="%RETRY%$G"), b"one"), vary=False),
    Case("send to a dead letter topic", Request(310, short_fields(topic="%DLQ%$G"), b"one"), [GROUP], vary=False),
    Case("send to a system topic", Request(310, short_fields(topic="SCHEDULE_TOPIC_XXXX"), b"one"), vary=False),
    Case("pull", Request(11, pull_fields(commitOffset=1, sysFlag=5)), FULL, [SHOW_OFFSET]),
    Case("pull of a member", Request(11, pull_fields(sysFlag=0)), [*FULL, BEAT]),
    Case("pull lite", Request(361, pull_fields()), FULL),
    Case(
        "pull with SQL92",
        Request(11, pull_fields(expressionType="SQL92", subscription="a > 1")),
        FULL,
    ),
    Case("query offset", Request(14, {**OF_GROUP, "setZeroIfNotFound": "false"}), [*FULL, OFFSET]),
    Case("query offset of nobody", Request(14, {**OF_GROUP, "setZeroIfNotFound": "true"}), FULL),
    Case("query offset in an empty queue", Request(14, {**OF_GROUP, "setZeroIfNotFound": "true"}), [TOPIC, GROUP]),
    Case("update offset", Request(15, {**OF_GROUP, "commitOffset": 1}), FULL, [SHOW_OFFSET]),
    Case("create topic", Request(17, topic_fields(attributes="+message.type=NORMAL")), [], [SHOW_TOPIC]),
    Case("create a static topic", Request(513, topic_fields(), FIRST_MAPPING), vary=False),
    Case(
        "create topics",
        Request(
            18,
            {},
            {
                "topicConfigList": [
                    TOPIC_CONFIG,
                ]
            },
        ),
        [],
        [SHOW_TOPIC],
    ),
    Case(
        "search offset",
        Request(29, {**QUEUE, "timestamp": 1600000000000, "boundaryType": "LOWER"}),
        FULL,
    ),
    Case("max offset", Request(30, {**QUEUE, "committed": "true"}), FULL),
    Case("min offset", Request(31, QUEUE), FULL),
    Case("earliest time", Request(32, QUEUE), FULL),
    Case("heartbeat", Request(34, {}, heartbeat()), FULL, [SHOW_MEMBERS, SHOW_SUBSCRIPTION]),
    Case(
        "unregister",
        Request(35, {"clientID": "$C", "producerGroup": "$P", "consumerGroup": "$G"}),
        [*FULL, BEAT],
        [SHOW_MEMBERS],
    ),
    Case(
        "change a key",
        Request(25, {}, b"maxMessageSize=1048576"),
        [],
        [Request(310, short_fields(), b"x" * 1048577), Request(25, {}, b"maxMessageSize=4194304")],
        vary=False,
    ),
    Case(
        "close the broker to producers",
        Request(25, {}, b"brokerPermission=4"),
        [TOPIC, GROUP, Request(17, topic_fields("$G", order="true"))],
        [MESSAGE, Request(310, short_fields(topic="$G"), b"one"), Request(25, {}, b"brokerPermission=6"), MESSAGE],
        vary=False,
    ),
    Case("configuration of the broker", Request(26, part=PICKED_KEYS)),
    Case("runtime info", Request(28, part=("table",), form_only=True), FULL),
    Case("topics of the broker", Request(21, part=("topicConfigTable", "$T")), [TOPIC]),
    Case("groups of the broker", Request(201, part=("subscriptionGroupTable", "$G")), [GROUP]),
    Case("offsets of all groups", Request(43, part=("offsetTable", "$T@$G")), [*FULL, OFFSET]),
    Case("producers of all groups", Request(328, part=("data", "$P")), [TOPIC, BEAT]),
    Case(
        "modes of all groups",
        Request(402, part=("messageRequestModeMap", "$T")),
        [TOPIC, GROUP, Request(401, {}, {"topic": "$T", "consumerGroup": "$G", "mode": "POP", "popShareQueueNum": 0})],
    ),
    Case("state of the replicas", Request(907, part=("master",))),
    Case("where a master replicates", Request(906)),
    Case("places of the clients of nobody", Request(223, {"topic": "$T", "group": "$G", "clientAddr": ""}), FULL),
    # There is no message at this offset.
    Case(
        "check a half message again",
        Request(323, {"topic": "$T", "msgId": "7F00000100002A9F00000000FFFFFFFF"}),
        [TOPIC],
        vary=False,
    ),
    *(
        Case(f"clean up with {code}", request, vary=False)
        for code, request in ((306, Request(306)), (316, Request(316)), (329, Request(329)))
    ),
    Case("delete topics", Request(5002, {}, {"topicList": ["$T"]}), [TOPIC], vary=False),
    Case("delete groups", Request(5003, {}, {"groupNameList": ["$G"], "cleanOffset": True}), [GROUP], vary=False),
    Case("change a key that may not", Request(25, {}, b"configBlackList="), vary=False),
    Case("change a key to a word", Request(25, {}, b"maxMessageSize=many"), vary=False),
    Case("members of a group", Request(38, {"consumerGroup": "$G"}), [*FULL, BEAT]),
    Case("lock", Request(41, {}, {**LOCK, "mqSet": QUEUES}), FULL, [SHOW_LOCKED]),
    Case(
        "unlock",
        Request(42, {}, {**LOCK, "mqSet": QUEUES}),
        [*FULL, Request(41, {}, {**LOCK, "mqSet": QUEUES})],
        [SHOW_LOCKED],
    ),
    Case(
        "check a subscription",
        Request(
            46,
            {},
            {"clientId": "$C", "group": "$G", "namespace": "", "subscriptionData": subscription()},
        ),
        FULL,
    ),
    Case("create group", Request(200, {}, group_config()), [], [SHOW_GROUP]),
    Case("create groups", Request(225, {}, {"groupConfigList": [group_config()]}), [], [SHOW_GROUP]),
    Case("topic stats", Request(202, {"topic": "$T"}), FULL),
    Case("consumer connections", Request(203, {"consumerGroup": "$G"}), [*FULL, BEAT]),
    Case("producer connections", Request(204, {"producerGroup": "$P"}), [*FULL, BEAT]),
    Case("delete group", Request(207, {"groupName": "$G", "cleanOffset": "true"}), [*FULL, OFFSET], [SHOW_GROUP]),
    Case("consume time span", Request(303, {"topic": "$T", "group": "$G"}), [*FULL, OFFSET]),
    Case("consume stats of all groups", Request(317, {"isOrder": "false"}), vary=False),
    Case(
        "clone offsets",
        Request(314, {"srcGroup": "$G", "destGroup": "$P", "topic": "$T", "offline": "true"}),
        [*FULL, OFFSET],
        [Request(14, {"consumerGroup": "$P", "topic": "$T", "queueId": 0, "setZeroIfNotFound": "false"})],
    ),
    Case("consume stats", Request(208, {"consumerGroup": "$G", "topic": "$T"}), [*FULL, OFFSET]),
    Case("delete topic", Request(215, {"topic": "$T"}), FULL, [SHOW_TOPIC]),
    Case(
        "reset offsets",
        Request(222, {"topic": "$T", "group": "$G", "timestamp": -1, "isForce": "true", "queueId": -1}),
        [*FULL, OFFSET],
    ),
    Case(
        "reset offsets of a member",
        Request(222, {"topic": "$T", "group": "$G", "timestamp": 0, "isForce": "true", "queueId": -1}),
        [*FULL, OFFSET, BEAT],
        [OFFSET, SHOW_MESSAGES, SHOW_OFFSET, OFFSET, SHOW_OFFSET],
        vary=False,
    ),
    Case(
        "a delayed message",
        Request(310, short_fields(properties=PROPERTIES + "DELAY\x011\x02"), b"one"),
        [TOPIC, GROUP],
        [
            Request(30, QUEUE, until=("offset", "1")),
            SHOW_MESSAGES,
            Request(45, part=("offsetTable", "1"), form_only=True),
        ],
        vary=False,
    ),
    Case(
        "a message that is tried again",
        Request(36, {"offset": "$O", "group": "$G", "delayLevel": 1, "originMsgId": "1", "originTopic": "$T"}),
        [*FULL, BEAT, SHOW_MESSAGES],
        [Request(30, RETRY, until=("offset", "1")), Request(11, pull_fields(topic="%RETRY%$G"))],
        vary=False,
    ),
    Case(
        "a message that is given up",
        Request(36, {"offset": "$O", "group": "$G", "delayLevel": -1, "originMsgId": "1", "originTopic": "$T"}),
        [*FULL, BEAT, SHOW_MESSAGES],
        [Request(30, DEAD, until=("offset", "1")), Request(351, {"topic": "%DLQ%$G"})],
        vary=False,
    ),
    Case(
        "a message that is given up in order",
        Request(310, short_fields(topic="%RETRY%$G", reconsumeTimes=1), b"one"),
        [TOPIC, GROUP, Request(41, {}, {**LOCK, "mqSet": QUEUES})],
        [Request(30, DEAD, until=("offset", "1")), Request(11, pull_fields(topic="%DLQ%$G"))],
        vary=False,
    ),
    Case(
        "a member with a filter by properties",
        Request(11, pull_fields(sysFlag=0, expressionType="SQL92", subVersion=1)),
        [*FULL, OFFSET],
        vary=False,
    ),
    Case("send a half message", HALF, [TOPIC, GROUP], [SHOW_MESSAGES]),
    Case("commit a transaction", end_transaction(8), [TOPIC, GROUP, HALF], [ONE_SHOWN, SHOW_MESSAGES]),
    Case("roll a transaction back", end_transaction(12), [TOPIC, GROUP, HALF], [SHOW_MESSAGES], vary=False),
    Case(
        "commit a delayed transaction",
        end_transaction(8),
        [TOPIC, GROUP, Request(310, short_fields(properties=HALF_PROPERTIES + "DELAY\x011\x02"), b"half")],
        [ONE_SHOWN, SHOW_MESSAGES],
        vary=False,
    ),
    Case("commit what is whole", end_transaction(8), [TOPIC, GROUP, MESSAGE], [SHOW_MESSAGES], vary=False),
    Case(
        "commit again",
        end_transaction(8),
        [TOPIC, GROUP, HALF, end_transaction(8), ONE_SHOWN],
        [SHOW_MESSAGES],
        vary=False,
    ),
    Case(
        "commit late",
        end_transaction(8),
        [
            TOPIC,
            GROUP,
            Request(
                310,
                short_fields(sysFlag=4, properties=HALF_PROPERTIES + "CHECK_IMMUNITY_TIME_IN_SECONDS\x0160\x02"),
                b"half",
            ),
        ],
        [SHOW_MESSAGES],
        vary=False,
    ),
    *(
        Case(
            f"half a message that {what}",
            Request(310, short_fields(properties=properties, **fields), b"one"),
            [TOPIC, GROUP],
            [SHOW_MESSAGES],
            vary=False,
        )
        for what, properties, fields in (
            ("says so in other letters", HALF_PROPERTIES.replace("true\x02P", "TRUE\x02P"), {"sysFlag": 4}),
            ("says so in its properties only", HALF_PROPERTIES, {"sysFlag": 0}),
            ("says so in its flag only", PROPERTIES, {"sysFlag": 4}),
            ("is tried again", HALF_PROPERTIES + "DELAY\x011\x02", {"sysFlag": 4, "reconsumeTimes": 1}),
        )
    ),
    *(
        Case(
            f"a timer message {what}",
            Request(310, short_fields(properties=PROPERTIES + properties), b"one"),
            [TOPIC, GROUP],
            [Request(30, QUEUE, until=("offset", "1"), patience=patience), SHOW_MESSAGES],
            vary=False,
        )
        for what, properties, patience in (
            ("in ms", "TIMER_DELAY_MS\x011500\x02", 12),
            ("in seconds", "TIMER_DELAY_SEC\x012\x02", 12),
            ("of the past", "TIMER_DELIVER_MS\x0112345\x02", 2.5),
            ("of now", "TIMER_DELAY_MS\x010\x02", 2.5),
            ("of before now", "TIMER_DELAY_MS\x01-5\x02", 2.5),
            ("that is no number", "TIMER_DELAY_MS\x01soon\x02", 2.5),
            ("that is too far away", "TIMER_DELAY_SEC\x01259300\x02", 2.5),
            ("far away", "TIMER_DELAY_SEC\x01259000\x02", 2.5),
            ("of two times", "TIMER_DELAY_SEC\x010\x02TIMER_DELAY_MS\x011000000\x02", 2.5),
            ("with a level", "TIMER_DELAY_MS\x01100000\x02DELAY\x011\x02", 2.5),
            ("that was one", "TIMER_DELAY_MS\x01100000\x02TIMER_OUT_MS\x015\x02", 2.5),
        )
    ),
    Case("recall", RECALL, [TOPIC, GROUP, LATER]),
    Case("recall what is no handle", recall("bm8gaGFuZGxl"), [TOPIC], vary=False),
    Case("recall in another topic", recall("$H", topic="TBW102"), [TOPIC, GROUP, LATER], vary=False),
    # v1 TBW102 broker-a 1001 KEY: a handle whose time has passed. Then the same with another broker name.
    Case("recall what is past", recall("djEgVEJXMTAyIGJyb2tlci1hIDEwMDEgS0VZ", topic="TBW102"), vary=False),
    Case("recall at another broker", recall("djEgVEJXMTAyIGJyb2tlci16IDEwMDEgS0VZ", topic="TBW102"), vary=False),
    Case("who consumes", Request(300, {"topic": "$T"}), [*FULL, OFFSET]),
    Case("system topics", Request(305), FULL),
    Case(
        "running info of nobody",
        Request(307, {"consumerGroup": "$G", "clientId": "$C", "jstackEnable": "false"}),
        FULL,
    ),
    Case(
        "consume directly by nobody",
        Request(309, {"consumerGroup": "$G", "clientId": "$C", "msgId": "0" * 32, "brokerName": "broker-a"}),
        FULL,
    ),
    Case("broker statistics", Request(315, {"statsName": "TOPIC_PUT_NUMS", "statsKey": "$T"}), FULL),
    Case(
        "consume queue",
        Request(321, {**QUEUE, "index": 0, "count": 10, "consumerGroup": "$G"}),
        FULL,
    ),
    Case("topics of a group", Request(343, {"group": "$G"}), [*FULL, OFFSET]),
    Case("subscription", Request(345, {"group": "$G", "topic": "$T"}), [*FULL, BEAT]),
    Case("topic configuration", Request(351, {"topic": "$T"}), [TOPIC]),
    Case("group configuration", Request(352, {"group": "$G"}), [GROUP]),
    Case("send a reply", Request(324, send_fields(), b"one"), [TOPIC, GROUP]),
    Case("send a reply v2", Request(325, short_fields(), b"one"), [TOPIC, GROUP]),
    Case(
        "send back",
        Request(
            36,
            {
                "offset": "$O",
                "group": "$G",
                "delayLevel": 3,
                "originMsgId": "1",
                "originTopic": "$T",
                "unitMode": "false",
                "maxReconsumeTimes": 16,
            },
        ),
        [*FULL, SHOW_MESSAGES],
    ),
    Case("query by key", Request(12, query_fields("nothing")), FULL),
    Case("query by key, found", Request(12, query_fields("k1")), FULL),
    Case("query by key, the newest", Request(12, query_fields("k1", maxNum=1)), FULL, vary=False),
    Case("query by key, of a tag", Request(12, query_fields("TagA", indexType="T")), FULL),
    Case("query by key, no tag", Request(12, query_fields("TagA", indexType="K")), FULL, vary=False),
    Case("query by key, type U", Request(12, query_fields(UNIQUE_KEY, indexType="U")), FULL, vary=False),
    Case("query by key, unique", Request(12, query_fields(UNIQUE_KEY, maxNum=1, **BY_UNIQUE_KEY)), FULL),
    Case("query by key, unique key k1", Request(12, query_fields("k1", **BY_UNIQUE_KEY)), FULL, vary=False),
    Case("query by key, of a half message", Request(12, query_fields("k1")), [TOPIC, HALF], vary=False),
    Case("view a message", Request(33, {"offset": 99999999}), FULL),
    Case(
        "put value",
        Request(100, {"namespace": "$T", "key": "k", "value": "v"}, server=NAMESRV),
        [],
        [Request(101, {"namespace": "$T", "key": "k"}, server=NAMESRV)],
    ),
    Case(
        "get value",
        Request(101, {"namespace": "$T", "key": "k"}, server=NAMESRV),
        [Request(100, {"namespace": "$T", "key": "k", "value": "v"}, server=NAMESRV)],
    ),
    Case(
        "delete value",
        Request(102, {"namespace": "$T", "key": "k"}, server=NAMESRV),
        [Request(100, {"namespace": "$T", "key": "k", "value": "v"}, server=NAMESRV)],
        [
            Request(101, {"namespace": "$T", "key": "k"}, server=NAMESRV),
            Request(219, {"namespace": "$T"}, server=NAMESRV),
        ],
    ),
    Case(
        "list of values",
        Request(219, {"namespace": "$T"}, server=NAMESRV),
        [Request(100, {"namespace": "$T", "key": "k", "value": "v"}, server=NAMESRV)],
    ),
    Case("route", Request(105, {"topic": "TBW102", "acceptStandardJsonOnly": "true"}, server=NAMESRV)),
    Case(
        "route of an old client",
        Request(105, {"topic": "TBW102", "acceptStandardJsonOnly": "false"}, server=NAMESRV, version=317),
    ),
    Case("cluster", Request(106, server=NAMESRV)),
    Case("topics of a cluster", Request(224, {"cluster": "nowhere"}, server=NAMESRV)),
    Case("system topics of the name server", Request(304, server=NAMESRV)),
    Case("unit topics", Request(311, server=NAMESRV)),
    Case(
        "register a topic",
        Request(
            217,
            {"topic": "$T"},
            {
                "brokerDatas": [],
                "filterServerTable": {},
                "queueDatas": [
                    {
                        "brokerName": "broker-z",
                        "perm": 6,
                        "readQueueNums": 4,
                        "topicSysFlag": 0,
                        "writeQueueNums": 4,
                    }
                ],
            },
            server=NAMESRV,
        ),
        [],
        [Request(105, {"topic": "$T"}, server=NAMESRV)],
    ),
    Case("register a broker", REGISTER, [], [ROUTE]),
    Case("unregister a broker", Request(104, PLACE, server=NAMESRV), [REGISTER], [ROUTE], vary=False),
    Case(
        "ask for a data version",
        Request(322, PLACE, {"counter": 1, "stateVersion": 0, "timestamp": 1700000000000}, server=NAMESRV),
        [REGISTER],
        vary=False,
    ),
    Case("heartbeat of a broker", Request(904, PLACE, server=NAMESRV), [REGISTER], vary=False),
    Case("members of a broker name", Request(901, PLACE, server=NAMESRV), [REGISTER], vary=False),
    Case("take writing away", Request(205, {"brokerName": "$G"}, server=NAMESRV), [REGISTER], [ROUTE]),
    Case(
        "give writing back",
        Request(327, {"brokerName": "$G"}, server=NAMESRV),
        [REGISTER, Request(205, {"brokerName": "$G"}, server=NAMESRV)],
        [ROUTE],
    ),
    Case("forget a topic", Request(216, {"topic": "$T"}, server=NAMESRV), [REGISTER], [ROUTE]),
    Case("topics of all brokers", Request(206, server=NAMESRV, part=("topicList", "$T")), [REGISTER]),
    Case("subscribed unit topics", Request(312, server=NAMESRV)),
    Case("subscribed topics without a unit", Request(313, server=NAMESRV)),
    Case("configuration of the name server", NAMESRV_CONFIG),
    Case(
        "change a key of the name server",
        Request(318, {}, b"waitSecondsForService=46", server=NAMESRV),
        [],
        [NAMESRV_CONFIG, Request(318, {}, b"waitSecondsForService=45", server=NAMESRV)],
        vary=False,
    ),
    # Must be the last case: after it the Java broker no longer delivers timer messages.
    Case(
        "send a batch with TIMER_DELAY_SEC",
        Request(
            320, short_fields(batch="true", properties=PROPERTIES + "TIMER_DELAY_SEC\x011\x02"), batch_body()
        ),
        [TOPIC, GROUP],
        [SHOW_MESSAGES],
        vary=False,
    ),
]


def header_variants(request):
    """Yields (name, request) for each way in which a header may differ from that of a Java client."""
    for name in request.fields:
        for label, value in (("missing", None), ("empty", ""), ("a word", "word"), ("-1", "-1")):
            other = copy.copy(request)
            other.fields = {key: old for key, old in request.fields.items() if key != name}
            if value is not None:
                other.fields[name] = value
            yield f"{name} {label}", other
    if request.fields:
        other = copy.copy(request)
        other.fields = {}
        yield "empty header", other
        other = copy.copy(request)
        other.fields, other.raw_fields = None, True
        yield "no header", other
        other = copy.copy(request)
        other.fields, other.raw_fields = {key: bare(old) for key, old in request.fields.items()}, True
        yield "bare values", other


def bare(value):
    """Returns a header value as clients send it that do not convert values to strings."""
    return {"true": True, "false": False}.get(value, value)


def others(value):
    """Returns (name, value) for the values that replace a field of a body."""
    if isinstance(value, bool):
        return [("null", None), ("text", str(value).lower()), ("number", int(value)), ("word", "word"), ("other", not value)]
    if isinstance(value, int):
        return [
            ("null", None),
            ("text", str(value)),
            ("fraction", value + 0.5),
            ("bool", True),
            ("word", "word"),
            ("list", [value]),
            ("empty", ""),
        ]
    if isinstance(value, str):
        return [
            ("null", None),
            ("number", 1),
            ("zero", 0),
            ("bool", True),
            ("word", "word"),
            ("list", [value]),
            ("object", {"a": 1}),
            ("empty", ""),
        ]
    if isinstance(value, list):
        single = [("single", value[0]), ("text", json.dumps(value))] if value else []
        return [("null", None), ("empty", []), ("object", {}), ("word", "word"), *single]
    return [("null", None), ("empty", {}), ("list", []), ("text", json.dumps(value)), ("word", "word")]


def places(value, path=()):
    """Yields the path to each field of a body and to the first element of each list."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield (*path, name)
            yield from places(inner, (*path, name))
    elif isinstance(value, list) and value:
        yield (*path, 0)
        yield from places(value[0], (*path, 0))


def at(value, path):
    """Returns the value at a path."""
    for step in path:
        value = value[step]
    return value


def body_variants(request):
    """Yields (name, request) for each way in which a JSON body may differ from that of a Java client."""
    if isinstance(request.body, bytes):
        return
    for path in places(request.body):
        shown = ".".join(str(step) for step in path)
        changes = others(at(request.body, path))
        if isinstance(path[-1], str):
            changes = [("missing", ...), *changes]
        for label, value in changes:
            other = copy.copy(request)
            other.body = copy.deepcopy(request.body)
            inner = at(other.body, path[:-1])
            if value is ...:
                del inner[path[-1]]
            else:
                inner[path[-1]] = value
            yield f"{shown} {label}", other
    for label, body in (("none", b""), ("null", b"null"), ("a list", b"[]"), ("empty", b"{}"), ("garbage", b"{{{")):
        other = copy.copy(request)
        other.body = body
        yield f"body {label}", other
    other = copy.copy(request)
    other.body = {**request.body, "somethingNew": {"a": [1]}}
    yield "body with a new field", other


def variants(case):
    """Yields (name, request) for the request itself and for each of its variants, which differ in one thing."""
    yield "as sent by Java", case.request
    if not case.vary:
        return
    yield from header_variants(case.request)
    yield from body_variants(case.request)
