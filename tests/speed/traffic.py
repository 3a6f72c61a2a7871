"""The mixed load of the cases `production` and `soak`, and the check that all of it arrives."""

import collections
import json
import pathlib
import random
import signal
import subprocess
import time
from typing import Any

import cluster as e2e
from speed import programs
from speed.deployment import QUEUES, TOPICS, Deployment

Report = dict[str, Any]

# The share of the rate, the connections, and further arguments. Only messages that are due at once have a stamp.
PRODUCERS: dict[str, tuple[float, int, list[object]]] = {
    "plain": (0.96, 8, ["--stamp"]),
    "timers": (0.02, 1, ["--property", "TIMER_DELAY_MS=1000"]),
    "transactions": (0.02, 1, ["--transactions", "--stamp"]),
}
# The groups that keep up, and the one that stays behind.
LIVE, LAGGING = ("pulling", "grpc"), "lagging"
# Time for the last timers to be delivered. Unit: seconds.
LAST_TIMERS = 1.5
# How much longer than planned a generator may take. Unit: seconds.
TIMEOUT = 60


def write_bodies(path: pathlib.Path) -> None:
    """Writes JSON documents whose sizes are log-normal: half have less than 600 B, and the mean is about 1 KB."""
    chance = random.Random(1)
    with path.open("w") as file:
        for number in range(997):
            items = [
                {"sku": f"{chance.getrandbits(48):012x}", "count": chance.randint(1, 9), "price": chance.random()}
                for _ in range(round(chance.lognormvariate(2, 1.1)))
            ]
            customer = f"{chance.getrandbits(128):032x}"
            print(json.dumps({"order": number, "customer": customer, "items": items}), file=file)


def numbers_in(log: pathlib.Path) -> dict[str, bytearray]:
    """Reads a log of `raftmq bench`. A key names a connection and counts its messages; returns which ones are there."""
    found: dict[str, bytearray] = collections.defaultdict(bytearray)
    with log.open() as lines:
        for line in lines:
            seen, number = found[line[:16]], int(line[16:32], 16)
            if number >= len(seen):
                seen.extend(bytes(number + 1 - len(seen)))
            seen[number] = 1
    return found


def count_missing(acknowledged: dict[str, bytearray], received: dict[str, bytearray]) -> int:
    def bits(flags: bytearray) -> int:
        return int.from_bytes(flags, "little")

    return sum((bits(sent) & ~bits(received.get(one, bytearray()))).bit_count() for one, sent in acknowledged.items())


class Traffic:
    """Three producers and three consumer groups, from their start on. They end with the site."""

    def __init__(self, group: Deployment, rate: int, seconds: int, lag: int) -> None:
        """The third group stays `lag` seconds behind."""
        self.group, self.folder, self.lag = group, group.site.scratch(), lag
        self.warm_up = group.site.warm_up_seconds + 1
        self.processes: dict[str, subprocess.Popen[str]] = {}
        write_bodies(self.folder / "bodies")
        consumers: dict[str, list[object]] = {
            "pulling": ["consume", "-c", 4],
            "grpc": ["pop", "-c", 3, "--grpc", group.grpc_endpoints()],
            LAGGING: ["consume", "-c", 2, "--batch", 8, "--lag-ms", 1000 * lag],
        }
        for name, arguments in consumers.items():
            length = ["--warmup", self.warm_up + 1, "-s", seconds + lag + 3 * TIMEOUT]
            self._start(name, *arguments, "-g", name, *length, "--message-log", self.folder / name)
        # A new gRPC group begins at the newest messages.
        e2e.await_that("the consumers", TIMEOUT, self._all_wait)
        self.end = time.monotonic() + self.warm_up + seconds
        for name, (share, connections, arguments) in PRODUCERS.items():
            shape = ["-c", connections, "--rate", share * rate, "--warmup", self.warm_up, "-s", seconds]
            files = ["--bodies", self.folder / "bodies", "--ack-log", self.folder / name]
            self._start(name, "produce", *shape, *files, *arguments)

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    def finish(self, grace: float = 0) -> dict[str, Report]:
        """Waits for the producers, and until the consumers have all that the brokers give them. Returns all reports."""
        reports = {name: self._report(name) for name in PRODUCERS}
        time.sleep(self.lag + LAST_TIMERS + grace)
        e2e.await_that("the consumers to catch up", TIMEOUT, self._all_wait)
        consumers = [name for name in self.processes if name not in reports]
        for name in consumers:
            self.processes[name].send_signal(signal.SIGINT)
        return reports | {name: self._report(name) for name in consumers}

    def missing(self) -> dict[str, int]:
        """Returns for each group how many acknowledged messages it has not got."""
        sent = [numbers_in(self.folder / name) for name in PRODUCERS]
        if not all(sent):
            raise e2e.Broken("a producer has no acknowledged message")
        received = {name: numbers_in(self.folder / name) for name in self.processes if name not in PRODUCERS}
        return {name: sum(count_missing(each, got) for each in sent) for name, got in received.items()}

    def _all_wait(self) -> bool:
        """At the end of its queues, the gRPC group waits for each topic, and the others for each queue."""
        for name in (*LIVE, LAGGING):
            if (code := self.processes[name].poll()) is not None:
                raise e2e.Broken(f"the consumer {name} has ended with {code}: {self._log(name).read_text()}")
        brokers = self.group.brokers
        parked: float = sum(brokers.metric(name, "raftmq_parked_pulls") for name in brokers.all_nodes)
        return parked >= TOPICS + 2 * TOPICS * QUEUES

    def _start(self, name: str, *arguments: object) -> None:
        line = [e2e.binary(), "bench", *arguments, *self.group.client_options(), "--interval", 0, "--format", "json"]
        self.processes[name] = self.group.site.enter_context(programs.running(line, self._log(name), talks=True))

    def _report(self, name: str) -> Report:
        wait = max(0, self.end - time.monotonic()) + TIMEOUT
        report: Report = json.loads(programs.read_line(self.processes[name], self._log(name), wait))
        return report

    def _log(self, name: str) -> pathlib.Path:
        return self.group.site.folder / f"{name}.log"
