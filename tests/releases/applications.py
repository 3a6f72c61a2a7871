"""An application with a consumer group and a topic of one name, whose instances are real push consumers.

The programs `Instances` of tests/compat read `start|broadcast|subscribe INSTANCE GROUP TAG|SQL92 EXPRESSION` and
`stop INSTANCE`. They answer as tests/e2e/members.py describes. That for Java also takes `GROUP@TOPIC`, and
`fail INSTANCE`, after which the instance fails every message and reports it as `INSTANCE-failed`.
"""

import contextlib
import itertools
import json
import pathlib
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import cluster as e2e
import configured
import members
from delivery import SOON, Client, command

JAVA, GO = "client55", "go-2.1.2"
QUEUES = 4
# How long a round of probes may take before the next one is sent. Unit: seconds.
PROBE_TIME = 1


@contextlib.contextmanager
def process(client: str, brokers: configured.Brokers, folder: pathlib.Path) -> Iterator[members.Members]:
    """A process that can run many instances."""
    with members.running(client, brokers.name_server(), folder, "instances") as running:
        yield running


class Application:
    def __init__(self, brokers: configured.Brokers) -> None:
        self.brokers = brokers
        self.name = f"app{uuid.uuid4().hex[:8]}"
        self.processes: dict[str, members.Members] = {}
        self.running: set[str] = set()
        self.numbers = itertools.count()
        with Client(brokers) as admin:
            admin.topic(self.name, QUEUES)
            admin.await_route(self.name, QUEUES)

    def __enter__(self) -> "Application":
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        if not failure:
            self.stop(*self.running)

    def tell(self, order: str, instance: str, *words: str) -> None:
        self.processes[instance].tell(order, f"{self.name}-{instance}", *words)

    def start(
        self, host: members.Members, instance: str, expression: str, kind: str = "TAG", order: str = "start"
    ) -> None:
        self.processes[instance] = host
        self.tell(order, instance, self.name, kind, expression)
        self.running.add(instance)

    def subscribe(self, instance: str, expression: str, kind: str = "TAG") -> None:
        """Returns when the only member has announced the filter. Go does that with its next regular heartbeat."""
        self.tell("subscribe", instance, self.name, kind, expression)
        self.await_group(lambda group: expression in [one["expression"] for one in group["subscriptions"]])

    def stop(self, *instances: str) -> None:
        for instance in instances:
            self.tell("stop", instance)
            self.running.remove(instance)

    def got(self, *instances: str) -> list[str]:
        """Returns what these instances have received, or else what all have."""
        names = instances or self.processes
        return [body for name in names for body in self.processes[name].got(f"{self.name}-{name}")]

    def send(self, tag: str, count: int = QUEUES, **properties: str) -> set[str]:
        """Spreads messages evenly over the queues, and returns their bodies."""
        bodies = [f"m{next(self.numbers)}" for _ in range(count)]
        with Client(self.brokers) as producer:
            for number, body in enumerate(bodies):
                tagged = {"TAGS": tag} | properties
                answer = producer.try_send(self.name, body.encode(), tagged, queueId=number % QUEUES)
                assert answer["code"] == 0, answer
        return set(bodies)

    def delivered(self, sent: set[str], *instances: str) -> int:
        """Returns how many of these messages have arrived, once that is all or the time is up."""
        with contextlib.suppress(e2e.Broken):
            e2e.await_that("the messages", SOON, lambda: sent <= set(self.got(*instances)))
        return len(sent & set(self.got(*instances)))

    def await_rebalance(self, tag: str) -> None:
        """Returns when the running instances share the queues evenly, as messages with a common tag show."""

        def is_even() -> bool:
            probes = self.send(tag)
            time.sleep(PROBE_TIME)
            shares = [[body for body in self.got(name) if body in probes] for name in self.running]
            is_once = sorted(itertools.chain(*shares)) == sorted(probes)
            return is_once and min(map(len, shares)) == QUEUES // len(shares)

        e2e.await_that("the rebalance", members.TIMEOUT, is_even)

    def ask(self, *words: str) -> Any:
        """Returns the JSON of a command, whatever its exit code."""
        done = command(self.brokers, *words, "-o", "json")
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def group(self) -> Any:
        return self.ask("group", "show", self.name)

    def await_group(self, condition: Callable[[Any], bool]) -> None:
        e2e.await_that(f"a change of group {self.name}", SOON, lambda: condition(self.group()))

    def await_members(self, count: int) -> None:
        self.await_group(lambda group: len(group["members"]) == count)

    def skipped(self) -> int:
        return sum(one["messages"] for one in self.group()["skipped"])

    def problem(self, reason: str) -> str | None:
        """Returns the text with which `health` reports the group for this reason."""
        problems = self.ask("health")["problems"]
        return next((one["message"] for one in problems if (one["reason"], one["group"]) == (reason, self.name)), None)

    def replay(self) -> Any:
        return command(self.brokers, "group", "reset", self.name, self.name, "--to", "skipped", "--yes", "-o", "json")
