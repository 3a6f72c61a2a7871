#!/usr/bin/env python3
"""trace_cost.py: the time of a trace among ten million messages, and what its index costs, on a single broker.

The cost is the CPU time for popping and acknowledging messages with the index, against that without. Those write the
most to it. A broker without the index also saves the keys of messages, which are therefore sent before the measurement.
"""

import json
import os
import pathlib
import statistics
import subprocess
import time

import cluster as e2e
import configured
from tracing import Shop

MESSAGES, POPPED, PAIRS, TRACED = 10_000_000, 200_000, 7, 20


def bench(brokers, *arguments):
    command = [e2e.binary(), "bench", *arguments, "-b", brokers.addresses()[0], "--format", "json", "--interval", "0"]
    return json.loads(subprocess.check_output(list(map(str, command)), timeout=1800))


def cpu_seconds(brokers):
    fields = pathlib.Path(f"/proc/{brokers.processes['n1'].pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def cost_of_pops(brokers, topic):
    """Returns the CPU time to send messages without keys, and to pop and acknowledge them."""
    before = cpu_seconds(brokers)
    bench(brokers, "produce", "-t", topic, "-m", POPPED, "--size", 128, "-i", 256)
    bench(brokers, "pop", "-t", topic, "-g", topic, "--until-empty")
    # The index follows within half a second.
    time.sleep(1)
    return cpu_seconds(brokers) - before


def run(checks):
    with configured.running_brokers({}, count=1) as indexed:
        with configured.running_brokers({"messageIndexEnable": "false"}, count=1) as plain:
            shares = [cost_of_pops(indexed, f"t{pair}") / cost_of_pops(plain, f"t{pair}") for pair in range(PAIRS)]
        share = statistics.median(shares)
        figure = f"{share:.3f} times; {min(shares):.2f} to {max(shares):.2f}"
        checks.speed(share <= 1.05, "CPU time with the index", figure)
        batches = ["--size", 16, "--batch", 100, "--keys", 10**9]
        for number in range(TRACED):
            bench(indexed, "produce", "-t", "orders", "-m", MESSAGES // TRACED, *batches)
            with Shop(indexed) as shop:
                shop.order("orders", f"order-{number}")
        bench(indexed, "pop", "-t", "orders", "-g", "popping", "-m", MESSAGES // 10)
        bench(indexed, "consume", "-t", "orders", "-g", "pulling", "--until-empty")
        with Shop(indexed) as shop:
            e2e.await_that("the index", 600, lambda: not shop.trace("orders", "missing")["notes"])
            times = []
            for number in range(TRACED):
                begin = time.monotonic()
                traces = shop.trace("orders", f"order-{number}")
                times.append(time.monotonic() - begin)
                checks.check(len(traces["messages"]) == 1 and not traces["notes"], f"order {number} is traced", traces)
        figure = f"median {statistics.median(times) * 1000:.0f} ms, at most {max(times) * 1000:.0f} ms"
        checks.speed(max(times) < 1, f"a trace among {MESSAGES:,} messages", figure)


if __name__ == "__main__":
    e2e.main(run)
