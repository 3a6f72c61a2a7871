#!/usr/bin/env python3
"""Measures whether a client costs a broker more when there are ten times as many.

The clients join, send heartbeats, are asked about transactions, and then all lose their connections at once. They do so
in groups of ten, and all in one group. Each round takes a new broker for each size, and ratios are taken within a
round. One more run of the large size has a sender beside it, whose work would blur the CPU times.
"""

import argparse
import contextlib
import json
import resource
import selectors
import statistics
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import cluster as e2e
import configured
import remoting

TOPIC = "crowd"
# Every Java client is in this producer group.
INNER_PRODUCER = "CLIENT_INNER_PRODUCER"
UPDATE_BROKER_CONFIG, CHECK_TRANSACTION_STATE = 25, 39
HALF_MESSAGE = 4
# Requests that are written before their answers are read.
WINDOW = 100
NEVER_MS = 3_600_000
SETTINGS: dict[str, object] = {"transactionCheckInterval": 1000, "transactionTimeOut": NEVER_MS}

# A broker is quiet if it uses less than this share of a core for this long. Unit: seconds.
QUIET_SHARE, QUIET_TIME = 0.03, 0.2
# A broker may defer the notices of a group by this much for each member. Unit: seconds.
NOTICE_PAUSE = 0.001
TIMEOUT = 120

RATIO_MAX = 2
# Unit: seconds.
SEND_MAX = 0.25


@contextlib.contextmanager
def single_broker(settings: dict[str, object]) -> Iterator[Any]:
    """Yields a group of one broker, which has the topic."""
    with e2e.temporary_folder() as folder:
        brokers = configured.Brokers(folder, settings, count=1)
        try:
            brokers.start()
            remoting.create_topic(brokers.addresses()[0], TOPIC, 4)
            yield brokers
        finally:
            brokers.stop()


def succeed(connection: Any, code: int, fields: dict[str, object], body: bytes = b"") -> None:
    """Sends a request that must succeed."""
    header, _ = connection.call(code, fields, body)
    if header["code"] != remoting.SUCCESS:
        raise e2e.Broken(f"answer to {code}: {header}")


def heartbeat(client_id: str, groups: Sequence[str], topics: Sequence[str], producers: Sequence[str] = ()) -> bytes:
    """Returns the body of a heartbeat of push consumers in clustering mode."""
    wanted = [{"topic": topic, "subString": "*", "subVersion": 1, "expressionType": "TAG"} for topic in topics]
    consumer = {"consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING", "subscriptionDataSet": wanted}
    data = {
        "clientID": client_id,
        "consumerDataSet": [{"groupName": group, **consumer} for group in groups],
        "producerDataSet": [{"groupName": group} for group in producers],
    }
    return json.dumps(data).encode()


def store_halves(connection: Any, groups: Sequence[str], body: bytes = b"half") -> None:
    """Begins a transaction in each of these producer groups."""
    for begin in range(0, len(groups), WINDOW):
        some = groups[begin : begin + WINDOW]
        for group in some:
            properties = f"TRAN_MSG\1true\2PGROUP\1{group}\2UNIQ_KEY\1{uuid.uuid4().hex}\2"
            fields = remoting.send_fields(TOPIC, properties, sysFlag=HALF_MESSAGE)
            connection.write(remoting.SEND_MESSAGE, fields, body)
        for _ in some:
            if (header := connection.read()[0])["code"] != remoting.SUCCESS:
                raise e2e.Broken(f"answer to a half message: {header}")


def set_transaction_timeout(connection: Any, timeout_ms: int) -> None:
    """Sets the age from which transactions are checked."""
    succeed(connection, UPDATE_BROKER_CONFIG, {}, f"transactionTimeOut={timeout_ms}".encode())


class Crowd:
    """The clients of one broker. Each is in three consumer groups and one producer group of `members` clients."""

    def __init__(self, brokers: Any, count: int, members: int) -> None:
        self.address: str = brokers.addresses()[0]
        self.pid: int = brokers.nodes()["n1"]["pid"]
        self.members = members
        self.names = [f"g{number // members}" for number in range(count)]
        self.beats = [
            heartbeat(f"host-{number}@1", [f"{name}-{kind}" for kind in "abc"], [TOPIC], [name, INNER_PRODUCER])
            for number, name in enumerate(self.names)
        ]
        self.clients: list[Any] = []

    def cpu_seconds(self) -> float:
        """Reads the broker's CPU clock, as clock_getcpuclockid(3) names it. /proc counts only hundredths of seconds."""
        return time.clock_gettime(~self.pid << 3 | 2)

    def settle(self) -> None:
        """Waits for deferred notices, and until the broker is quiet."""

        def is_quiet() -> bool:
            before = self.cpu_seconds()
            time.sleep(QUIET_TIME)
            return self.cpu_seconds() - before < QUIET_SHARE * QUIET_TIME

        time.sleep(self.members * NOTICE_PAUSE)
        e2e.await_that("the broker to be quiet", TIMEOUT, is_quiet)

    def join(self) -> None:
        """Connects each client, and sends its first heartbeat."""
        for beat in self.beats:
            self.clients.append(remoting.Connection(self.address, TIMEOUT))
            succeed(self.clients[-1], remoting.HEART_BEAT, {}, beat)

    def beat(self) -> None:
        """Sends another heartbeat of each client."""
        for client, beat in zip(self.clients, self.beats, strict=True):
            succeed(client, remoting.HEART_BEAT, {}, beat)

    def check(self) -> None:
        """Has the open transactions checked, one for each client."""
        with remoting.Connection(self.address, TIMEOUT) as admin, selectors.DefaultSelector() as selector:
            for client in self.clients:
                selector.register(client.socket, selectors.EVENT_READ, client)
            set_transaction_timeout(admin, 1)
            missing = len(self.clients)
            while missing > 0:
                if not (ready := selector.select(TIMEOUT)):
                    raise e2e.Broken(f"{missing} transactions were not checked")
                missing -= sum(key.data.read()[0]["code"] == CHECK_TRANSACTION_STATE for key, _ in ready)
            set_transaction_timeout(admin, NEVER_MS)

    def leave(self) -> None:
        """Closes all connections."""
        while self.clients:
            self.clients.pop().close()

    def run(self, settle: Callable[[], None]) -> dict[str, float]:
        """Goes through all steps. Returns the CPU time of each for one client. Unit: seconds."""
        with remoting.Connection(self.address, TIMEOUT) as admin:
            store_halves(admin, self.names)
        costs = {}
        steps = {"join": self.join, "heartbeat": self.beat, "transaction check": self.check, "leave": self.leave}
        try:
            settle()
            for name, step in steps.items():
                before = self.cpu_seconds()
                step()
                settle()
                costs[name] = (self.cpu_seconds() - before) / len(self.names)
        finally:
            self.leave()
        return costs


def costs_of(count: int, members: int) -> dict[str, float]:
    """Returns the CPU time of each step for one client. Unit: seconds."""
    with single_broker(SETTINGS) as brokers:
        crowd = Crowd(brokers, count, members)
        return crowd.run(crowd.settle)


def longest_send(count: int, members: int) -> float:
    """Returns the longest time in which another client got no send acknowledged. Unit: seconds."""
    with single_broker(SETTINGS) as brokers:
        crowd, sender = Crowd(brokers, count, members), remoting.Prober(brokers.addresses(), TOPIC)
        sender.start()
        try:
            e2e.await_that("the first send", TIMEOUT, lambda: sender.times)
            begin = time.monotonic()
            # With a sender, the broker is never quiet.
            crowd.run(lambda: time.sleep(1 + members * NOTICE_PAUSE))
            end = time.monotonic()
            e2e.await_that("another send", TIMEOUT, lambda: sender.times[-1] > end)
        finally:
            sender.stop()
        return float(sender.gap(begin, end))


def run(checks: e2e.Checks) -> None:
    """Runs the rounds, and checks the medians of their ratios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=9000, help="the larger number of clients")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    many, few = arguments.clients, arguments.clients // 10
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for layout, members in (("groups of ten", 10), ("one group", many)):
        rounds = [(costs_of(few, min(members, few)), costs_of(many, members)) for _ in range(arguments.rounds)]
        for step in rounds[0][0]:
            ratio = statistics.median(large[step] / small[step] for small, large in rounds)
            low, high = (statistics.median(pair[size][step] for pair in rounds) * 1e6 for size in (0, 1))
            print(f"{layout}, {step}: {low:.0f} us with {few} clients, {high:.0f} us with {many}: {ratio:.2f} times")
            checks.speed(ratio <= RATIO_MAX, f"{layout}: a {step} costs at most {RATIO_MAX} times as much", ratio)
        longest = longest_send(many, members)
        print(f"{layout}, longest send: {longest * 1000:.0f} ms")
        checks.speed(longest <= SEND_MAX, f"{layout}: no send waits more than {SEND_MAX} s", longest)


if __name__ == "__main__":
    e2e.main(run)
