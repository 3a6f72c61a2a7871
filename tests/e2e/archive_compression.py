#!/usr/bin/env python3
"""Compares the archive with and without compression, with a real S3 server on this machine.

Each round gives both settings three new brokers and a new bucket for each load, in alternating order, and restores
each archive. The figures are medians of the ratios within a round.
"""

import argparse
import dataclasses
import statistics
import subprocess
import sys
import time
from pathlib import Path

import bodies
import cluster as e2e
import measure
from archive_cost import LOADS, TOPIC, Group, scratch

sys.path.append(str(e2e.REPOSITORY / "tests"))
from support import s3

# The bodies of each case, and its load.
CASES = {
    "orders at 10,000 a second": (bodies.orders, "paced"),
    "orders at full speed": (bodies.orders, "many"),
    "random bodies at full speed": (bodies.noise, "many"),
}
PACED, ORDERS, NOISE = CASES
# Case, figure, what it is, and the goal and the limit for its ratio. A rate must be above them, and all else below.
BOUNDS = [
    (PACED, "stored", "bytes in the bucket", 0.4, 0.4),
    (PACED, "cpu", "the brokers' CPU time", 1.1, 1.3),
    (ORDERS, "rate", "rate of sends", 0.9, 0.75),
    (NOISE, "rate", "rate of sends", 0.9, 0.75),
    (ORDERS, "restore", "time of a restore", 1, 1.3),
    (NOISE, "restore", "time of a restore", 1, 1.3),
]
# An archive that keeps up has the rest this soon after the last send. Unit: seconds.
LATE_MAX = 5


@dataclasses.dataclass(frozen=True)
class Run:
    """Messages a second, and for each message the brokers' µs, the bytes in the bucket and the µs of a restore."""

    rate: float
    cpu: float
    stored: float
    restore: float
    # Seconds from the last send until the archive had it.
    late: float
    # The largest peak of a broker's resident memory. Unit: MiB.
    memory: float


def restore_seconds(server: s3.Server, folder: Path) -> float:
    group = Group(folder, server, 1)
    config = folder / "n1.conf"
    config.write_text(group.properties("n1"))
    begin = time.monotonic()
    subprocess.run([e2e.binary(), "restore", "-c", config], capture_output=True, check=True)
    return time.monotonic() - begin


def run_case(case: str, compresses: bool, seconds: int) -> Run:
    write, load = CASES[case]
    with e2e.temporary_folder() as folder, s3.seaweedfs(folder, tls=True) as server:
        group = Group(folder, server)
        group.settings["archiveCompressionEnable"] = str(compresses).lower()
        group.bodies = write(folder / "bodies")
        with group.running():
            earlier = group.produce(*LOADS[load], "-s", 1)["messages"]
            pids = group.pids()
            measure.await_quiet(pids)
            before = measure.cpu_of(pids)
            report = measure.bench(
                group, "produce", TOPIC, seconds, "--bodies", group.bodies, *LOADS[load], "-s", seconds
            )
            ended = time.monotonic()
            group.await_archive()
            late, cpu = time.monotonic() - ended, measure.cpu_of(pids) - before
            memory = max(e2e.memory_bytes(pid, "VmHWM") for pid in pids)
        if report["failed"]:
            raise e2e.Broken(f"{case}: {report['failures']}")
        messages = earlier + report["messages"]
        with scratch(folder / "restored") as restored:
            restore = restore_seconds(server, restored)
        stored = sum(server.objects().values())
    return Run(
        rate=report["messagesPerSecond"],
        cpu=1e6 * cpu / report["messages"],
        stored=stored / messages,
        restore=1e6 * restore / messages,
        late=late,
        memory=memory / 2**20,
    )


def run(checks: e2e.Checks) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=6, help="measured time of each run")
    options = parser.parse_args()
    settings = [("compressed", True), ("plain", False)]
    runs: dict[tuple[str, str], list[Run]] = {}
    for number in range(options.rounds):
        for case in CASES:
            for label, compresses in reversed(settings) if number % 2 else settings:
                done = run_case(case, compresses, options.seconds)
                runs.setdefault((case, label), []).append(done)
                print(f"{case}, {label}:", ", ".join(f"{name} {value:.1f}" for name, value in vars(done).items()))
    for case, figure, subject, goal, limit in BOUNDS:
        pairs = zip(runs[case, "compressed"], runs[case, "plain"], strict=True)
        ratios = [getattr(compressed, figure) / getattr(plain, figure) for compressed, plain in pairs]
        ratio, is_minimum = statistics.median(ratios), figure == "rate"
        text = f"{ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        for record, bound in ((checks.goal, goal), (checks.speed, limit)):
            demand = f"{case}: {subject} at {'least' if is_minimum else 'most'} {bound} times that without compression"
            record(ratio >= bound if is_minimum else ratio <= bound, demand, text)
    for case in CASES:
        late = statistics.median(one.late for one in runs[case, "compressed"])
        checks.speed(late <= LATE_MAX, f"{case}: the archive has the last message within {LATE_MAX} s", f"{late:.1f} s")


if __name__ == "__main__":
    e2e.main(run)
