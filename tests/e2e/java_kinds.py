"""Topic types, message types and obsolete requests, for `java_differential.py`."""

from java_requests import GROUP, PROPERTIES, SHOW_TOPIC, TOPIC, Case, Request, heartbeat, pull_fields, short_fields, topic_fields

# Request codes that RocketMQ still defines but no longer handles.
DEAD_CODES = (13, 22, 23, 27, 47, 209, 210, 211, 212, 213, 214, 301, 302)

LAST_QUEUE = {"topic": "$T", "queueId": 1}
SHOWN_THERE = Request(30, LAST_QUEUE, until=("offset", "1"))
SHOW_RETRY_TOPIC = Request(351, {"topic": "%RETRY%$G"})


def priority(text, more=""):
    """Returns a request that sends a message with a priority."""
    return Request(310, short_fields(properties=f"{PROPERTIES}_SYS_MSG_PRIORITY_\x01{text}\x02{more}"), b"one")


def in_unit_mode():
    """Returns a heartbeat of a consumer in unit mode."""
    return heartbeat(consumerDataSet=[{**heartbeat()["consumerDataSet"][0], "unitMode": True}])


CASES = [
    *(Case(f"request {code} of the past", Request(code), vary=False) for code in DEAD_CODES),
    *(
        Case(f"a topic with {attribute}", Request(17, topic_fields(attributes=f"+{attribute}")), [], [SHOW_TOPIC], vary=False)
        for attribute in ("queue.type=BatchCQ", "message.type=PRIORITY", "message.type=FIFO", "message.type=nothing")
    ),
    *(
        Case(
            f"a message with priority {text}",
            priority(text),
            [Request(17, topic_fields(attributes="+message.type=PRIORITY")), GROUP],
            [SHOWN_THERE, Request(11, pull_fields(queueId=1))],
            vary=False,
        )
        for text in ("1", "9")
    ),
    Case(
        "a message with a priority and an order",
        priority("1", "__SHARDINGKEY\x01a\x02"),
        [TOPIC, GROUP],
        [Request(30, {**LAST_QUEUE, "queueId": 0}, until=("offset", "1")), Request(11, pull_fields())],
        vary=False,
    ),
    Case("send in unit mode", Request(310, short_fields(unitMode="true"), b"one"), [GROUP], [SHOW_TOPIC], vary=False),
    Case("heartbeat in unit mode", Request(34, {}, in_unit_mode()), [TOPIC, GROUP], [SHOW_RETRY_TOPIC], vary=False),
]
