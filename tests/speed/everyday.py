"""A producer at a fixed rate, and a consumer that acknowledges each message, at a broker of RocketMQ's protocols."""

import concurrent.futures
import json
import math
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Any

import cluster as e2e
from speed import usage
from speed.cases import Case
from speed.results import Figures

Report = dict[str, Any]

# How much longer than planned a load may take. Unit: seconds.
TIMEOUT = 60
# Time for the consumer to begin, since a new gRPC group skips what was sent before. Unit: seconds.
CONSUMER_START = 1
# What one consumer is given. It gets at most 32 messages for each log entry. Unit: messages a second.
CONSUMER_RATE = 2500


def bench(name_server: str, topic: str, seconds: int, *arguments: object) -> Report:
    """Runs `raftmq bench`, and returns its report."""
    line = [e2e.binary(), "bench", *map(str, arguments), "-n", name_server, "-t", topic]
    line += ["-s", str(seconds), "--interval", "0", "--format", "json"]
    done = subprocess.run(line, capture_output=True, text=True, timeout=seconds + TIMEOUT, check=False)
    report: Report = json.loads(done.stdout or "{}")
    if done.returncode != 0 or not report["messages"]:
        raise e2e.Broken(f"bench {arguments[0]}: {done.stdout}{done.stderr}")
    return report


def sends(case: Case) -> list[object]:
    """Returns the arguments of `raftmq bench` for the producers of a case."""
    shape = ["-c", case.connections, "-i", case.in_flight, "--size", case.size, "--batch", case.batch]
    return ["produce", *shape, "--queues", case.queues, *(["--rate", case.rate, "--stamp"] if case.rate else [])]


def measure(
    run: Callable[..., Report],
    case: Case,
    lengths: tuple[int, int],
    pids: Sequence[int],
    consumer: Sequence[object],
    entries: Callable[[], float] | None = None,
) -> Figures:
    """Runs a case with `run`, which is `bench` for one topic. `lengths` are the warm-up and the measured seconds."""
    warm_up, seconds = lengths
    # Creates the topic.
    run(TIMEOUT, *sends(case), "-m", 1)
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        consumers = ["-c", math.ceil(case.rate / CONSUMER_RATE), "--warmup", CONSUMER_START + warm_up]
        reading = pool.submit(run, seconds + 1, *consumer, *consumers)
        time.sleep(CONSUMER_START)
        sending = pool.submit(run, seconds + 1, *sends(case), "--warmup", warm_up)
        time.sleep(warm_up)
        entries_before = entries() if entries else 0
        begin, meter = time.monotonic(), usage.Meter(pids)
        time.sleep(seconds)
        spent, metered = meter.per_message(1), time.monotonic() - begin
        if entries:
            spent["entries"] = entries() - entries_before
    sent, read = sending.result(), reading.result()
    # A broker that does not keep up is charged for what it has delivered.
    rate = read["messages"] / read["seconds"]
    return {
        **{name: read["endToEndMs"][name] for name in ("p50", "p99", "p99.9", "max")},
        **{name: total / (rate * metered) for name, total in spent.items()},
        "rate": rate,
        "failed": sent["failed"] + read["failed"],
    }
