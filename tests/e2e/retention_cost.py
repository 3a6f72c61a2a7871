#!/usr/bin/env python3
"""retention_cost.py: what it costs to keep a topic with a thousandth of the traffic for ever, on a single broker.

Its bytes on disk; its replay against that of the same messages in the log; and memory and restart time after ten times
the history.
"""

import functools
import json
import signal
import statistics
import subprocess
import time

import cluster as e2e
import configured
import remoting
from test_retention import FOREVER, turn_over

SEGMENT_BYTES = 1 << 20
SETTINGS = {"mappedFileSizeCommitLog": SEGMENT_BYTES, "maxMessageSize": SEGMENT_BYTES // 4, "fileReservedTime": 0}
# Each round has this many kept messages of 1 KiB, and a thousand times their bytes in other traffic.
KEPT, ROUNDS, PAIRS = 600, 10, 7
BUSY_BYTES = 200_000


def bench(brokers, *arguments):
    leader = brokers.all_nodes[brokers.await_leader()]["address"]
    command = [e2e.binary(), "bench", *arguments, "-b", leader, "--format", "json", "--interval", "0"]
    return json.loads(subprocess.check_output(list(map(str, command)), timeout=600))["messagesPerSecond"]


def add_round(brokers):
    for _ in range(10):
        bench(brokers, "produce", "-t", "Kept", "-m", KEPT // 10, "--size", 1024)
        bench(brokers, "produce", "-t", "Busy", "-m", KEPT * 102_400 // BUSY_BYTES, "--size", BUSY_BYTES, "-i", 8)
        remoting.ask(brokers.addresses()[0], 329)
    turn_over(brokers)


def restart(brokers):
    """Returns the median time until a start is ready, and the memory then."""
    taken = []
    for _ in range(PAIRS):
        brokers.end(["n1"], signal.SIGTERM)
        begin = time.monotonic()
        brokers.restart("n1")
        while not (brokers.status("n1") or {}).get("ready"):
            time.sleep(0.002)
        taken.append((time.monotonic() - begin, e2e.memory_bytes(brokers.processes["n1"].pid)))
    return [statistics.median(column) for column in zip(*taken, strict=True)]


def ratio(one, other):
    return statistics.median(one() / other() for _ in range(PAIRS))


def run(checks):
    with configured.running_brokers(SETTINGS, count=1) as brokers:
        remoting.create_topic(brokers.addresses()[0], "Kept", 8, attributes=FOREVER)
        add_round(brokers)
        first = restart(brokers)
        for _ in range(ROUNDS - 1):
            add_round(brokers)
        for what, before, after in zip(("restart time", "memory"), first, restart(brokers), strict=True):
            checks.speed(after <= 1.2 * before, f"{what} after ten times the history", f"{after / before:.2f} times")
        usage = json.loads(remoting.ask(brokers.addresses()[0], 21112, {"topic": "Kept"})[1])
        checks.check(usage["messages"] == KEPT * ROUNDS, "all messages are kept", usage)
        files = [file for file in (brokers.data / "n1/store/commitlog").iterdir() if file.name.isdigit()]
        share = sum(file.stat().st_size for file in files) / usage["bytes"]
        checks.speed(share <= 2, "the whole log takes at most twice the topic's bytes", f"{share:.2f} times")
        brokers.settings["fileReservedTime"] = 72
        restart(brokers)
        bench(brokers, "produce", "-t", "Fresh", "-m", KEPT * ROUNDS, "--size", 1024)
        replay = functools.partial(bench, brokers, "consume", "--until-empty", "-t")
        speed = ratio(lambda: replay("Kept"), lambda: replay("Fresh"))
        checks.speed(speed >= 0.5, "a replay from packs is at least half as fast as from the log", f"{speed:.2f}")


if __name__ == "__main__":
    e2e.main(run)
