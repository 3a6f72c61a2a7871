#!/usr/bin/env python3
"""java_examples.py [--only PATTERN]: runs RocketMQ's example programs 5.5.0, unmodified, against a Java broker and
RaftMQ.

Each producer runs until it ends or prints nothing more, each consumer until it has received messages. The number of
successful sends, whether messages arrived, and the exceptions printed must be the same for both. Some programs always
use a name server at port 9876: this port must be free, and is forwarded to the right one.

Programs for LMQ and OpenTracing are left out, because the feature or the libraries are missing, and so are the
benchmarks.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import pathlib
import re
import socket
import socketserver
import threading
import time

import cluster as e2e
import java
import java_differential as differential
import remoting
from java_requests import BROKER, NAMESRV

# Where some programs always look for the name server.
FIXED_PORT = 9876

# Timeouts. If a Java broker refuses a consumer at first, it tries again with its next heartbeat after 30 s. Unit:
# seconds.
PRODUCER_TIMEOUT = 60
CONSUMER_TIMEOUT = 75

# A program that keeps running counts as finished when it has printed nothing for this long. Unit: seconds.
QUIET = 4

SENT = re.compile(r"sendStatus=SEND_OK|\bOK [0-9A-F]{32}|send success|message OK|replyMessage: ")
RECEIVED = re.compile(r"Receive New Messages|Receive message\[|Msg topic is|MessageExt \[|pullStatus=FOUND|Topic is:|Received one")
EXCEPTION = re.compile(r"^(?:Exception in thread .* |Caused by: )?[\w.]+\.(\w+(?:Exception|Error))\b", re.MULTILINE)
NOT_STARTED = re.compile("ClassNotFoundException|NoClassDefFoundError")


@dataclasses.dataclass
class Example:
    """A producer, a consumer, or both; classes of `org.apache.rocketmq.example`."""

    producer: str = ""
    consumer: str = ""
    # Topics created beforehand, so that a consumer finds them at once.
    topics: tuple = ("TopicTest",)
    at_fixed_port: bool = False
    # Whether the consumer prints the messages it receives.
    prints: bool = True
    # Whether the producer waits only a few seconds for a reply, so that the consumer must run first.
    replies: bool = False

    def name(self):
        """Returns the names of its classes."""
        return " and ".join(one for one in (self.producer, self.consumer) if one)


EXAMPLES = [
    Example("quickstart.Producer", "quickstart.Consumer"),
    Example("simple.Producer", "simple.PushConsumer"),
    Example("simple.AsyncProducer", topics=("Jodie_topic_1023",)),
    Example(consumer="simple.PullScheduleService"),
    Example(consumer="simple.LitePullConsumerSubscribe"),
    Example(consumer="simple.LitePullConsumerAssign"),
    Example(consumer="simple.LitePullConsumerAssignWithSubExpression", topics=("TopicTest", "TopicTest1")),
    # Has a producer of its own, because its group may have consumed the messages of other examples already.
    Example("simple.Producer", "simple.PopConsumer"),
    Example("ordermessage.Producer", "ordermessage.Consumer", ("TopicTest", "TopicTestjjj")),
    Example("simple.Producer", "broadcast.PushConsumer"),
    Example("schedule.ScheduledMessageProducer", "schedule.ScheduledMessageConsumer", ("TestTopic",)),
    Example("schedule.TimerMessageProducer", "schedule.TimerMessageConsumer", ("TimerTopic",)),
    Example("batch.SimpleBatchProducer", topics=("BatchTest",)),
    Example("batch.SplitBatchProducer", topics=("BatchTest",)),
    Example("filter.TagFilterProducer", "filter.TagFilterConsumer", ("TagFilterTest",)),
    Example("filter.SqlFilterProducer", "filter.SqlFilterConsumer", ("SqlFilterTest",)),
    Example("transaction.TransactionProducer", topics=("TopicTest1234",)),
    Example("tracemessage.TraceProducer", "tracemessage.TracePushConsumer"),
    Example("simple.OnewayProducer", at_fixed_port=True),
    Example(consumer="simple.PullConsumer", at_fixed_port=True, prints=False),
    Example("rpc.RequestProducer", "rpc.ResponseConsumer", ("RequestTopic",), at_fixed_port=True, replies=True),
    Example(
        "namespace.ProducerWithNamespace",
        "namespace.PushConsumerWithNamespace",
        ("InstanceTest%NAMESPACE_TOPIC",),
        at_fixed_port=True,
    ),
    Example("openmessaging.SimpleProducer", "openmessaging.SimplePushConsumer", ("OMS_HELLO_TOPIC",), at_fixed_port=True),
]


class Forward(socketserver.BaseRequestHandler):
    """Forwards a connection to the name server of the current side."""

    def handle(self):
        there = socket.create_connection(remoting.split(self.server.target), remoting.CALL_TIMEOUT)
        there.settimeout(None)
        threading.Thread(target=pump, args=(there, self.request), daemon=True).start()
        pump(self.request, there)


def pump(source, sink):
    """Copies data until one of the connections ends, then closes both."""
    try:
        while data := source.recv(1 << 16):
            sink.sendall(data)
    except OSError:
        pass
    for end in (source, sink):
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


class FixedPort(socketserver.ThreadingTCPServer):
    """Serves the name server of a side at the fixed port, too."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", FIXED_PORT), Forward)
        self.target = target
        threading.Thread(target=self.serve_forever, daemon=True).start()


def await_quiet(program):
    """Waits until a program has ended or stopped printing."""
    until, said, since = time.monotonic() + PRODUCER_TIMEOUT, "", time.monotonic()
    while not program.has_ended() and time.monotonic() < until:
        text = program.text()
        if text != said:
            said, since = text, time.monotonic()
        elif said and time.monotonic() - since > QUIET:
            return
        time.sleep(0.2)


def summary(program):
    """Summarises the output of a program in a comparable form."""
    text = program.text()
    words = [f"{len(SENT.findall(text))} sent"] if SENT.search(text) else []
    if RECEIVED.search(text):
        words.append("gets messages")
    return ", ".join([*words, *sorted(set(EXCEPTION.findall(text)))]) or "nothing"


def outcome(folder, side, name_server, example):
    """Runs an example against one side and returns its summary."""
    folder = folder / f"{side.name}-{example.name().replace(' ', '-')}"
    folder.mkdir()
    for topic in example.topics:
        remoting.create_topic(side.addresses[BROKER], topic, 4)
    programs = []
    try:
        if example.consumer:
            programs.append(java.example(folder, "consumer", example.consumer, name_server))
        if example.replies:
            e2e.await_that("the consumer's start", CONSUMER_TIMEOUT, lambda: "Consumer Started" in programs[0].text())
        if example.producer:
            programs.append(java.example(folder, "producer", example.producer, name_server))
            await_quiet(programs[-1])
        if example.consumer and example.prints:
            got = time.monotonic() + CONSUMER_TIMEOUT
            while not RECEIVED.search(programs[0].text()) and not programs[0].has_ended() and time.monotonic() < got:
                time.sleep(0.2)
        elif example.consumer:
            time.sleep(2 * QUIET)
        return "; ".join(summary(program) for program in programs)
    finally:
        for program in programs:
            program.stop()


def run_side(folder, side, examples):
    """Runs the examples against one side, one after another because some share groups."""
    return [outcome(folder, side, side.addresses[NAMESRV], example) for example in examples]


def run_fixed(folder, side, examples):
    """Does the same for the examples that use the fixed port."""
    with FixedPort(side.addresses[NAMESRV]) as server:
        try:
            return [outcome(folder, side, f"127.0.0.1:{FIXED_PORT}", example) for example in examples]
        finally:
            server.shutdown()


def compare(checks, examples, theirs, ours):
    """Checks each example and yields the rows of the table."""
    for example, there, here in zip(examples, theirs, ours):
        # An example that does not even start proves nothing.
        is_same = there == here and not NOT_STARTED.search(here)
        checks.check(is_same, f"example {example.name()}: {here}", f"at a Java broker {there}")
        yield f"| `{example.name()}` | {there} | {here} |"


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="", help="a regular expression for the names of classes")
    chosen = parser.parse_args().only
    examples = [example for example in EXAMPLES if re.search(chosen, example.name())]
    fixed = [example for example in examples if example.at_fixed_port]
    free = [example for example in examples if not example.at_fixed_port]
    if fixed and not java.is_free(FIXED_PORT):
        raise e2e.Broken(f"port {FIXED_PORT} is taken, and {len(fixed)} of the examples need it")
    with e2e.temporary_folder() as folder:
        folder = pathlib.Path(folder)
        servers = differential.Servers(folder)
        try:
            sides = servers.start()
            with concurrent.futures.ThreadPoolExecutor() as pool:
                results = list(pool.map(lambda side: run_side(folder, side, free), sides))
            rows = list(compare(checks, free, *results))
            if fixed:
                rows += compare(checks, fixed, *(run_fixed(folder, side, fixed) for side in sides))
        finally:
            servers.stop()
    print("\n| Example | RocketMQ 5.5.0 | RaftMQ |\n|---|---|---|", *rows, sep="\n")


if __name__ == "__main__":
    e2e.main(run)
