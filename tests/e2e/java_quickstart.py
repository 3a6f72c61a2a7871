#!/usr/bin/env python3
"""java_quickstart.py NAMESRV [CONSUMER_NAMESRV]: runs RocketMQ's quickstart classes unmodified.

`org.apache.rocketmq.example.quickstart.Producer` sends its 1000 messages, then `.Consumer` of the same package must
receive exactly those. They use the topic TopicTest, to which nothing else may send. The consumer may use another name
server than the producer.
"""

import re
import sys

import cluster as e2e
import java

# Number of messages that the producer sends. Source: MESSAGE_COUNT of the class.
MESSAGES = 1000

# Timeout of either program, which needs only a few seconds. If a consumer's first heartbeat is late, a Java broker
# refuses it until the next one, 30 s later. Unit: seconds.
PROGRAM_TIMEOUT = 180

SENT = re.compile(r"^SendResult \[sendStatus=(\w+), msgId=([0-9A-F]+), .*\bbrokerName=([^,\]]+),", re.MULTILINE)
RECEIVED = re.compile(r"\bUNIQ_KEY=([0-9A-F]+)")


def run(checks):
    if len(sys.argv) not in (2, 3):
        raise e2e.Broken("usage: java_quickstart.py NAMESRV [CONSUMER_NAMESRV]")
    java.prepare()
    with e2e.temporary_folder() as folder:
        send_and_receive(checks, folder, sys.argv[1], sys.argv[-1])


def send_and_receive(checks, folder, name_server, consumer_name_server):
    """Runs both programs; returns the names of the brokers that received the messages."""
    code, results, text = produce(folder, "quickstart-producer", name_server)
    stored = {key: broker for status, key, broker in results if status == "SEND_OK"}
    failure = re.search(r"^\S*(?:Exception|Error).*", text, re.MULTILINE)
    checks.check(
        code == 0 and len(stored) == MESSAGES,
        f"quickstart Producer: {MESSAGES} messages, all SEND_OK",
        f"exit code {code}, {len(stored)} stored, {failure.group(0) if failure else text[-1000:]}",
    )
    received = consume(folder, consumer_name_server, set(stored))
    checks.check(
        received == set(stored),
        f"quickstart Consumer: the same {len(stored)} messages and no other",
        f"{len(set(stored) - received)} missing, {len(received - set(stored))} never sent",
    )
    return set(stored.values())


def produce(folder, name, name_server):
    """Runs the producer; returns its exit code, its results as (status, message id, broker name) and its whole
    output."""
    producer = java.example(folder, name, "quickstart.Producer", name_server)
    try:
        code = producer.await_end(PROGRAM_TIMEOUT)
    finally:
        producer.stop()
    text = producer.text()
    return code, SENT.findall(text), text


def consume(folder, name_server, expected):
    """Runs the consumer until it has printed all expected message ids; returns those it printed."""
    consumer = java.example(folder, "quickstart-consumer", "quickstart.Consumer", name_server)

    def has_all():
        consumer.must_run()
        return expected <= set(RECEIVED.findall(consumer.text()))

    try:
        e2e.await_that("the quickstart Consumer to get all messages", PROGRAM_TIMEOUT, has_all)
    except e2e.Broken as broken:
        print(broken)
    finally:
        consumer.stop()
    return set(RECEIVED.findall(consumer.text()))


if __name__ == "__main__":
    e2e.main(run)
