"""Every request that a broker serves, and the rights that it takes.

Names with `$` are those of `java_requests.py`. `$T2` is another topic, `$P` another group, `$U` a user, and `$I` the id
of the last message that was sent or pulled.
"""

import dataclasses

import java_pops as pops
import java_requests as stock
from java_requests import BEAT, LATER, MESSAGE, OF_GROUP, OFFSET, QUEUE, RETRY, Request

# The names of a kind begin alike, so that a few users serve all rows.
PREFIXES = {"$T2": "second", "$T": "topic", "$G": "group", "$P": "party", "$C": "client", "$U": "user"}
TOPIC, SECOND_TOPIC, GROUP, SECOND_GROUP = "Topic:topic*", "Topic:second*", "Group:group*", "Group:party*"
CLUSTER = "Cluster:E2eCluster"

# RaftMQ's own requests about broker names.
LIST_STARTS, LIST_NAMES, FORGET_NAME, EXCHANGE_CATALOG, CATALOG, TRANSFER_LEADER = range(21106, 21112)
TOPIC_USAGE, PURGE_TOPIC, TRACE, LIST_MESSAGES, GROUP_TOTALS, REDRIVE, FIND_GROUP = range(21112, 21119)
DELETE_OFFSETS, VITALS, TOPIC_TOTALS, DESCRIBE_FILTERS, REPLAY_SKIPPED = range(21119, 21124)
LIST_TRANSACTIONS, DECIDE_TRANSACTION, LIST_LANES, CHANGE_LANE, HAND_OVER_LANE = range(21124, 21129)

PUBLISH = {TOPIC: "Pub"}
CONSUME = {TOPIC: "Sub", GROUP: "Sub"}
CONSUME_BOTH = {**CONSUME, SECOND_TOPIC: "Sub"}
INSPECT = {TOPIC: "Get", GROUP: "Get"}
MEMBER = {GROUP: "Sub"}
VIEW, MANAGE = {CLUSTER: "Get"}, {CLUSTER: "Update"}


@dataclasses.dataclass
class Row:
    request: Request
    # For each resource, the actions of which the caller needs one, as "Sub|Get".
    needs: dict
    # What a super user sends first, after it has created `$T` and `$G`.
    before: tuple = ()
    # The response to a caller with these rights, and a part of its remark.
    answer: int = 0
    remark: str = ""


def stock_rows(needs, *codes, **other):
    """Returns rows with the first request of each code that is compared with RocketMQ."""
    requests = {case.request.code: case.request for case in reversed(stock.CASES + pops.CASES)}
    return [Row(requests[code], needs, **other) for code in codes]


def heartbeat(*topics):
    consumer = {"groupName": "$G", "subscriptionDataSet": [stock.subscription(topic=topic) for topic in topics]}
    return Request(34, {}, stock.heartbeat(consumerDataSet=[consumer] if topics else []))


# The brokers check transactions at once, unless a message says otherwise.
PATIENT = stock.HALF_PROPERTIES + "CHECK_IMMUNITY_TIME_IN_SECONDS\x012000000000\x02"
HALF = Request(310, stock.short_fields(sysFlag=4, properties=PATIENT), b"half")
DUE_HALF = Request(310, stock.short_fields(sysFlag=4, properties=stock.HALF_PROPERTIES.replace("TagA", "$T")), b"half")
# The sender is asked, and does not answer.
GIVEN_UP = (
    heartbeat(),
    DUE_HALF,
    Request(11, stock.pull_fields(topic="TRANS_CHECK_MAX_TIME_TOPIC", subscription="$T")),
)
SECOND = Request(17, stock.topic_fields("$T2"))
RETRY_TOPIC = Request(17, stock.topic_fields(RETRY["topic"]))
# A property of the sender must not decide who may read its message.
MISLABELLED = Request(310, stock.short_fields(properties=stock.PROPERTIES + "REAL_TOPIC\1$T2\2"), b"one")
QUEUES = [{"brokerName": "E2eBroker", "queueId": 0, "topic": topic} for topic in ("$T", "$T2")]
ACKS = [{**pops.ACKS["acks"][0], "t": topic} for topic in ("$T", "$T2")]
TOPICS = [{**stock.TOPIC_CONFIG, "topicName": topic} for topic in ("$T", "$T2")]
GROUPS = [stock.group_config(groupName=group) for group in ("$G", "$P")]
USER = Request(3001, {"username": "$U"}, {"password": "first-secret"})
ENTRY = {"resource": "Topic:$T", "actions": ["Pub"], "decision": "Allow"}
ACL = Request(3006, {"subject": "User:$U"}, {"subject": "User:$U", "policies": [{"entries": [ENTRY]}]})
LANE = {"base": "$G", "lane": "$P", "property": "env", "value": ""}

SENDING = [
    *stock_rows(PUBLISH, 10, 310, 320),
    *stock_rows({**PUBLISH, "Topic:E2eCluster_REPLY_TOPIC": "Pub"}, 324, 325, answer=1, remark="REPLY_TO_CLIENT"),
    *stock_rows(PUBLISH, 370, before=(LATER,)),
    Row(HALF, PUBLISH),
    Row(LATER, PUBLISH),
    Row(heartbeat(), {}),
    Row(Request(35, {"clientID": "$C", "producerGroup": "$P", "consumerGroup": ""}), {}),
]

CONSUMING = [
    *stock_rows(CONSUME, 11, 361, 200050, 200051, 200052, 200054, before=(MESSAGE,)),
    *stock_rows(CONSUME, 200053, before=(MESSAGE,), answer=208),
    *stock_rows(CONSUME, 400, before=(BEAT,)),
    *stock_rows({TOPIC: "Sub|Get", GROUP: "Sub|Get"}, 14, 200055, before=(MESSAGE, OFFSET)),
    *stock_rows({TOPIC: "Sub|Update", GROUP: "Sub|Update"}, 15, before=(MESSAGE,)),
    *stock_rows({TOPIC: "Sub|Get"}, 29, 30, 31),
    *stock_rows({GROUP: "Sub|Get"}, 38, before=(BEAT,)),
    *stock_rows(MEMBER, 35),
    *stock_rows({TOPIC: "Sub"}, 46),
    Row(heartbeat("$T", "$T2", RETRY["topic"]), CONSUME_BOTH),
    *(Row(Request(code, {}, {**stock.LOCK, "mqSet": QUEUES}), CONSUME_BOTH, (SECOND,)) for code in (41, 42)),
    Row(Request(200151, {}, {"brokerName": "E2eBroker", "acks": ACKS}), CONSUME_BOTH, (SECOND, MESSAGE)),
]

# A retry topic belongs to its group.
RETRYING = [
    Row(Request(310, stock.short_fields(**RETRY), b"one"), MEMBER),
    Row(Request(11, stock.pull_fields(**RETRY)), MEMBER, (RETRY_TOPIC,), 19),
    Row(
        Request(11, stock.pull_fields(consumerGroup="$P", **RETRY)), {**MEMBER, SECOND_GROUP: "Sub"}, (RETRY_TOPIC,), 19
    ),
    Row(Request(15, {**OF_GROUP, **RETRY, "commitOffset": 0}), {GROUP: "Sub|Update"}, (RETRY_TOPIC,)),
    Row(Request(30, RETRY), {GROUP: "Sub|Get"}, (RETRY_TOPIC,)),
]

# The topic of the stored message counts. Each header names another one, on which the refused callers may do anything.
BY_PHYSICAL_OFFSET = [
    *(
        Row(Request(33, {"offset": "$S", "topic": "$T2"}), {TOPIC: "Sub|Get"}, (message,))
        for message in (MESSAGE, MISLABELLED, HALF, LATER)
    ),
    Row(Request(36, {"offset": "$S", "group": "$G", "delayLevel": 9, "originTopic": "$T2"}), CONSUME, (MISLABELLED,)),
    *(Row(stock.end_transaction(decision, topic="$T2"), PUBLISH, (HALF,)) for decision in (8, 12)),
    Row(
        Request(309, {"consumerGroup": "$G", "clientId": "$C", "msgId": "$I", "topic": "$T2"}),
        CONSUME,
        (MISLABELLED,),
        1,
        "not online",
    ),
    Row(Request(323, {"msgId": "$I", "topic": "$T2"}), {TOPIC: "Update"}, GIVEN_UP),
    *(
        Row(Request(DECIDE_TRANSACTION, {"topic": "$T", "offset": "$S", "decision": one}), {TOPIC: "Update"}, (HALF,))
        for one in ("check", "commit", "rollback")
    ),
    # A caller is shown those of the topics that it may read.
    Row(Request(LIST_TRANSACTIONS, {}, {"topic": "$T"}), {}, (HALF,)),
]

INSPECTING = [
    Row(Request(12, stock.query_fields("k1")), {TOPIC: "Sub|Get"}, (MESSAGE,)),
    Row(Request(321, {**QUEUE, "index": 0, "count": 1}), {TOPIC: "Get"}, (MESSAGE,)),
    *stock_rows({TOPIC: "Get"}, 32, 202, 300, 351),
    *stock_rows({GROUP: "Get"}, 203, 343, 352, before=(BEAT,)),
    *stock_rows({GROUP: "Get"}, 307, answer=1, remark="not online"),
    *stock_rows(INSPECT, 208, 303, 321, 345, before=(MESSAGE,)),
    *stock_rows(INSPECT, 223, answer=1, remark="online"),
    *stock_rows(VIEW, 26, 28, 317, 402, 906, 907),
    *stock_rows({CLUSTER: "Get|List"}, 328),
    *stock_rows(VIEW, 204, before=(BEAT,)),
    Row(Request(315, {"statsName": "BROKER_PUT_NUMS", "statsKey": "$T2"}), VIEW, (), 1, "not exist"),
    Row(Request(TRACE, {"topic": "$T", "key": "k1", "group": "$G"}), {TOPIC: "Sub|Get", GROUP: "Sub|Get"}),
    Row(Request(LIST_MESSAGES, {"topic": "$T"}, b"{}"), {TOPIC: "Sub|Get"}),
    Row(Request(VITALS), VIEW),
    Row(Request(TOPIC_TOTALS, {}, b"{}"), VIEW),
    Row(Request(GROUP_TOTALS), VIEW),
    Row(Request(GROUP_TOTALS, {"group": "$G"}), {GROUP: "Get"}),
    Row(Request(FIND_GROUP, {"group": "$G"}), {GROUP: "Get"}),
    Row(Request(LIST_LANES), {CLUSTER: "List"}),
    Row(Request(LIST_LANES, {"lane": "$G"}), {GROUP: "Get|Create"}),
    Row(Request(DESCRIBE_FILTERS, {"group": "$G"}), {GROUP: "Get"}),
    Row(Request(REDRIVE, {"group": "$G"}, b"{}"), {"Topic:%DLQ%group*": "Sub|Get", GROUP: "Sub"}),
    Row(Request(45), VIEW),
    *stock_rows({CLUSTER: "List"}, 21, 43, 201, 305),
    Row(Request(LIST_STARTS, {}, {"after": ["", ""]}), {CLUSTER: "List"}),
    Row(Request(LIST_NAMES), {}),
    Row(Request(EXCHANGE_CATALOG), {CLUSTER: "List"}, answer=29, remark="damaged"),
    Row(Request(CATALOG, {}, b'"status"'), VIEW),
    Row(Request(CATALOG, {}, {"resize": {"topic": "$T"}}), {TOPIC: "Get|Create"}),
]

MANAGING = [
    Row(Request(FORGET_NAME, {"brokerName": "gone"}), {CLUSTER: "Update"}),
    Row(Request(CATALOG, {}, {"putTopic": {"topic": "$T", "writeQueues": 1}}), {TOPIC: "Create"}),
    Row(Request(CATALOG, {}, {"deleteTopic": {"topic": "$T"}}), {TOPIC: "Delete"}),
    Row(Request(CATALOG, {}, {"deleteGroup": {"group": "$G", "cleanOffset": True}}), {GROUP: "Delete"}),
    Row(Request(CATALOG, {}, {"setQuota": {"key": "quotaSendBytesPerUser", "value": ""}}), MANAGE),
    Row(Request(TOPIC_USAGE, {"topic": "$T"}), {TOPIC: "Get"}),
    Row(Request(PURGE_TOPIC, {"topic": "$T"}), {TOPIC: "Delete"}),
    Row(Request(TRANSFER_LEADER, {"brokerId": 77}), MANAGE, answer=29),
    *stock_rows({TOPIC: "Create"}, 17),
    Row(Request(513, stock.topic_fields("$T2"), stock.FIRST_MAPPING), {SECOND_TOPIC: "Create"}),
    *stock_rows({TOPIC: "Delete"}, 215),
    *stock_rows({GROUP: "Create"}, 200),
    *stock_rows({GROUP: "Delete"}, 207),
    Row(Request(18, {}, {"topicConfigList": TOPICS}), {TOPIC: "Create", SECOND_TOPIC: "Create"}),
    Row(Request(5002, {}, {"topicList": ["$T", "$T2"]}), {TOPIC: "Delete", SECOND_TOPIC: "Delete"}),
    Row(Request(225, {}, {"groupConfigList": GROUPS}), {GROUP: "Create", SECOND_GROUP: "Create"}),
    Row(Request(5003, {}, {"groupNameList": ["$G", "$P"]}), {GROUP: "Delete", SECOND_GROUP: "Delete"}),
    *stock_rows({TOPIC: "Update", GROUP: "Update"}, 222, before=(MESSAGE, OFFSET)),
    Row(Request(CHANGE_LANE, {}, {"open": LANE}), {GROUP: "Create", SECOND_GROUP: "Create"}, (), 29, "a mark is"),
    Row(Request(HAND_OVER_LANE, {"lane": "$G"}), {GROUP: "Create"}),
    Row(Request(REPLAY_SKIPPED, {"group": "$G", "topic": "$T"}), {TOPIC: "Update", GROUP: "Update"}),
    Row(Request(DELETE_OFFSETS, {"group": "$G", "topic": "$T"}), {TOPIC: "Update", GROUP: "Update"}, (MESSAGE, OFFSET)),
    *stock_rows({TOPIC: "Update", GROUP: "Get", SECOND_GROUP: "Update"}, 314, before=(MESSAGE, OFFSET)),
    *stock_rows(MANAGE, 25, 306, 316, 329, 401, 200056),
    *stock_rows(VIEW, 200074),
    *stock_rows({TOPIC: "Get"}, 200075, 200076, before=pops.LITE),
    *stock_rows(INSPECT, 200077, 200078, before=pops.LITE),
    *stock_rows({GROUP: "Update"}, 200079, before=pops.LITE),
]

USERS = [
    Row(USER, MANAGE),
    Row(Request(3002, USER.fields, {"password": "second-secret"}), MANAGE, (USER,)),
    Row(Request(3003, USER.fields), MANAGE, (USER,)),
    Row(Request(3004, USER.fields), VIEW, (USER,)),
    Row(Request(3005), VIEW),
    Row(ACL, MANAGE, (USER,)),
    Row(Request(3007, ACL.fields, ACL.body), MANAGE, (USER,)),
    Row(Request(3008, ACL.fields), MANAGE, (USER, ACL)),
    Row(Request(3009, ACL.fields), VIEW, (USER, ACL)),
    Row(Request(3010), VIEW),
]

ROWS = SENDING + CONSUMING + RETRYING + BY_PHYSICAL_OFFSET + INSPECTING + MANAGING + USERS
