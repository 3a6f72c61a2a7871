#!/usr/bin/env python3
"""compare.py: RaftMQ and RocketMQ 5.5.0 in DLedger mode under the same loads in the same run.

Three brokers of each kind run on this machine. Every case runs against one cluster, then against the other, for a
number of rounds, so that other work on the machine affects both. RaftMQ acknowledges a message after a quorum has
synced it to disk, RocketMQ after a quorum has it in memory. The load generators are `raftmq bench` and RocketMQ's own
benchmark Producer. Prints one table and, for information, how the figures compare with the goals. Progress goes to
standard error.

With --beside BINARY another RaftMQ program, such as that of an earlier commit, takes its turns too. Its ratio shows
what has become faster or slower since, and plain sends or reads that are clearly slower count as a failure.
--without-rocketmq then leaves RocketMQ out, and needs no Java.

With --systems it compares RaftMQ with NATS, Kafka or that program instead, and judges limits and goals of speed; see
../docs/speed.md.
"""

import argparse
import functools
import os
import pathlib
import platform
import statistics
import subprocess
import sys
import time

import cluster as e2e
import comparison
import java
import measure
import remoting
from comparison import EARLIER, OURS, THEIRS

sys.path.append(str(e2e.REPOSITORY / "tests"))
from speed import command as speed  # noqa: E402

PARTS = ("idle", "generator", "producer", "old", "transactions", "timers", "pops")

SIZES = (128, 1024)

# Connections and messages in flight on each, at most 512 in total: with 2048, RocketMQ rejects most messages because
# they wait longer than 200 ms in its queue (waitTimeMillsInSendQueue).
LOADS = ((1, 1), (1, 32), (64, 1), (64, 8))

# Topics filled before everything else, and how many connections read them back. RaftMQ has evicted these messages from
# its own memory by then; both systems find their files in the page cache.
OLD = {size: f"compare_old_{size}" for size in SIZES}
OLD_MESSAGES = 400_000
OLD_CONNECTIONS = 4

# With --beside, the ratio of rates below which a case counts as slower. Medians of a few rounds differ by less.
SLOWER = 0.9

# Number of connections for transactions and timer messages, each with one message in flight.
WAITING_CONNECTIONS = 64

# The topic that is popped by an expression, and the number of connections.
POPPED = "compare_popped"
POPPED_MESSAGES = 100_000
POP_CONNECTIONS = 8

# Settings that RocketMQ's own DLedger example has besides names, ports and folders, and the one that SQL92 expressions
# need, also at RaftMQ.
FILTER = "enablePropertyFilter=true"
THEIR_SETTINGS = ("sendMessageThreadPoolNums=16", FILTER)
UPDATE_CONFIG = 25


class Ours(e2e.Cluster):
    """`raftmq local` with its defaults."""

    label = OURS

    def enable_filters(self):
        """Lets consumers use SQL92 expressions."""
        for address in self.addresses():
            remoting.ask(address, UPDATE_CONFIG, body=FILTER.encode())

    def pids(self):
        """Returns the process ids of the brokers."""
        return [node["pid"] for node in self.nodes().values()]


class Earlier(Ours):
    """Another RaftMQ program."""

    label = EARLIER

    def __init__(self, folder, path):
        folder.mkdir()
        super().__init__(folder)
        self.path = path

    def program(self):
        return self.path


class Theirs(java.DLedgerCluster):
    """Three RocketMQ brokers in DLedger mode."""

    label = THEIRS

    def pids(self):
        """Returns the process ids of the brokers."""
        return list(super().pids().values())


class Comparison:
    """The clusters and their results."""

    def __init__(self, options, folder, systems):
        self.options = options
        self.folder = folder
        self.systems = systems
        self.results = {}
        self.idles = {}
        # (CPU seconds, seconds) of each cluster while another one was under load.
        self.beside = {system.label: [0, 0] for system in systems}
        self.restless = 0
        self.repeated = 0

    def pids(self):
        """Returns the process ids of all brokers."""
        return [pid for system in self.systems for pid in system.pids()]

    def measure_idle(self, when):
        """Measures all idle clusters at once."""
        if "idle" not in self.options.parts:
            return
        progress(f"idle {when}: {self.options.idle_seconds} s")
        measure.await_quiet(self.pids())
        found = measure.idle(self.systems, self.options.idle_seconds)
        self.idles[when] = {system.label: idle for system, idle in zip(self.systems, found)}

    def warm_up(self):
        """Runs the loads of the table without measuring them, so that the JVMs compile the hot code."""
        cases = [(*load, size) for load in LOADS for size in SIZES]
        seconds = max(1, self.options.warm_up // len(cases))
        for system in self.systems:
            progress(f"warming up {system.label}")
            for connections, in_flight, size in cases:
                try:
                    measure.bench_produce(system, connections, in_flight, size, seconds)
                except e2e.Broken as broken:
                    # A cold JVM may not answer in time; only the measured rounds count.
                    progress(f"while warming up: {broken}")

    def warm_up_features(self):
        """Does the same for transactions, timers and pops."""
        for system in self.systems:
            for name, load in self.features("warm"):
                progress(f"warming up {system.label}: {name}")
                try:
                    load(system)
                except e2e.Broken as broken:
                    progress(f"while warming up: {broken}")

    def fill(self):
        """Sends the messages that are read back later."""
        for system in self.systems:
            if "old" in self.options.parts:
                for size, topic in OLD.items():
                    progress(f"filling {topic} at {system.label}")
                    measure.fill(system, topic, size, OLD_MESSAGES)
            if "pops" in self.options.parts:
                progress(f"filling {POPPED} at {system.label}")
                measure.fill(system, POPPED, SIZES[0], POPPED_MESSAGES, measure.POPPED_PROPERTIES)

    def run_case(self, number, name, load):
        """Runs one case against each cluster; the order alternates from round to round."""
        order = self.systems if number % 2 == 0 else self.systems[::-1]
        for system in order:
            if not measure.await_quiet(self.pids()):
                self.restless += 1
            others = {other.label: other.pids() for other in self.systems if other is not system}
            before, begin = {label: measure.cpu_of(pids) for label, pids in others.items()}, time.monotonic()
            run = self.run_twice_at_most(system, load)
            for label, pids in others.items():
                self.beside[label][0] += measure.cpu_of(pids) - before[label]
                self.beside[label][1] += time.monotonic() - begin
            self.results.setdefault(name, {each.label: [] for each in self.systems})[system.label].append(run)
            progress(f"round {number + 1}: {name}: {system.label} {run.rate:.0f}/s")

    def run_twice_at_most(self, system, load):
        """Runs a load, and once more if nothing could be sent because the cluster was changing its leader."""
        try:
            return load(system)
        except e2e.Broken as broken:
            self.repeated += 1
            progress(f"again: {broken}")
            system.await_leader()
            return load(system)

    def run_all(self):
        """Runs everything in order."""
        self.measure_idle("after the start")
        if set(self.options.parts) & {"generator", "producer"}:
            self.warm_up()
        self.fill()
        self.warm_up_features()
        for number in range(self.options.rounds):
            for name, load in self.loads(number):
                self.run_case(number, name, load)
        self.measure_idle("after the load")

    def loads(self, number):
        """Returns the cases of one round: names, and functions that run them against a system."""
        seconds = self.options.seconds
        if "generator" in self.options.parts:
            for size in SIZES:
                for connections, in_flight in LOADS:
                    case = {"connections": connections, "in_flight": in_flight, "size": size}
                    load = functools.partial(measure.bench_produce, **case, seconds=seconds)
                    yield generator_case(**case), load
        if "producer" in self.options.parts:
            for size in SIZES:
                case = {"folder": self.folder, "size": size, "seconds": seconds, "number": number}
                yield producer_case(size), functools.partial(measure.java_produce, **case)
        if "old" in self.options.parts:
            for size, topic in OLD.items():
                case = {"topic": topic, "connections": OLD_CONNECTIONS, "number": number, "seconds": seconds}
                yield old_case(size), functools.partial(measure.bench_consume, **case)
        yield from self.features(number)

    def features(self, number):
        """Returns the cases for transactions, timers and pops."""
        case = {"connections": WAITING_CONNECTIONS, "size": SIZES[-1], "seconds": self.options.seconds}
        if "transactions" in self.options.parts:
            yield TRANSACTIONS, functools.partial(measure.bench_transactions, **case)
        if "timers" in self.options.parts:
            yield TIMERS, functools.partial(measure.bench_timers, **case, number=number)
        if "pops" in self.options.parts:
            case = {"topic": POPPED, "connections": POP_CONNECTIONS, "number": number}
            yield POPS, functools.partial(measure.bench_pops, **case)


def generator_case(connections, in_flight, size):
    """Returns the name of a case of `raftmq bench`."""
    kind = "sync" if in_flight == 1 else f"async x{in_flight}"
    return f"{kind}, {connections} connection{'s' if connections > 1 else ''}, {bytes_text(size)}"


def producer_case(size):
    """Returns the name of a case of RocketMQ's Producer."""
    return f"RocketMQ's Producer, {measure.PRODUCER_THREADS} threads, {bytes_text(size)}"


def old_case(size):
    """Returns the name of a case that reads old messages back."""
    return f"old messages, {OLD_CONNECTIONS} connections, {bytes_text(size)}"


def bytes_text(size):
    """Formats a size, such as 128 B or 1 KiB."""
    return f"{size // 1024} KiB" if size % 1024 == 0 else f"{size} B"


# Names of the other cases.
TRANSACTIONS = f"transactions, {WAITING_CONNECTIONS} connections, {bytes_text(SIZES[-1])}"
TIMERS = f"timer messages, {WAITING_CONNECTIONS} connections, {bytes_text(SIZES[-1])}"
POPS = f"pops by SQL92, {POP_CONNECTIONS} connections, {bytes_text(SIZES[0])}"


def progress(line):
    """Prints progress to standard error."""
    print(line, file=sys.stderr, flush=True)


def machine():
    """Describes this machine."""
    models = [
        line.split(":", 1)[1].strip()
        for line in pathlib.Path("/proc/cpuinfo").read_text().splitlines()
        if line.startswith("model name")
    ]
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return (
        f"{len(os.sched_getaffinity(0))} cores ({models[0] if models else platform.machine()}), "
        f"{memory:.0f} GiB, Linux {platform.release()}; brokers and generators share it, everything on one disk; "
        f"load average {os.getloadavg()[0]:.1f} before the start"
    )


def header(options):
    """Returns the versions, settings and machine of the comparison."""
    version = subprocess.run([e2e.binary(), "--version"], capture_output=True, text=True, check=True).stdout.strip()
    systems = [f"{OURS}: {version}, three brokers of `raftmq local`; acknowledges after a quorum has synced."]
    if options.beside:
        systems.append(f"{EARLIER}: the same with {options.beside}.")
    if not options.without_rocketmq:
        systems.append(
            f"{THEIRS}: 5.5.0, three brokers in DLedger mode; acknowledges after a quorum has it in memory. Heap "
            f"{options.heap} a broker, G1, {', '.join(THEIR_SETTINGS)}, otherwise its defaults."
        )
    return [
        *systems,
        f"Machine: {machine()}.",
        f"{options.rounds} rounds of {options.seconds} s a case, in turn; figures are medians over the rounds, failed "
        f"sends their sum, the peak their highest; ratio: {OURS}'s rate divided by that of the row, median "
        "(lowest-highest round).",
    ]


def explain(comparison_run):
    """Returns notes that explain the table."""
    lines = [
        "CPU s: processor time of the three brokers in one run; µs/msg: the same for one message; peak MiB: largest "
        "resident memory of one broker, mapped files included.",
    ]
    cells = [cell for row in comparison.rows(comparison_run.results) for cell in row]
    if any(cell.endswith("*") for cell in cells):
        lines.append("*: the generator was busy all the time; the brokers may do more.")
    if "timers" in comparison_run.options.parts:
        lines.append(
            f"Timer messages wait for {measure.TIMER_DELAY} s; their rate counts until the last one is delivered, "
            "without these seconds."
        )
    if "producer" in comparison_run.options.parts:
        used = [
            f"{system} {100 * comparison.median(runs[system], 'generator'):.0f} %"
            for name, runs in comparison_run.results.items()
            if name == producer_case(SIZES[-1])
            for system in runs
        ]
        lines.append(
            f"RocketMQ's Producer tells no percentiles, and its JVM takes much of the same cores (of one core, "
            f"{bytes_text(SIZES[-1])}: {', '.join(used)})."
        )
    beside = [
        f"{label} {100 * cpu / seconds:.1f} %"
        for label, (cpu, seconds) in comparison_run.beside.items()
        if seconds
    ]
    if beside:
        lines.append(f"Clusters without load stayed up and used of one core, three brokers: {', '.join(beside)}.")
    if comparison_run.restless:
        lines.append(f"{comparison_run.restless} runs began before the brokers had come to rest.")
    if comparison_run.repeated:
        lines.append(f"{comparison_run.repeated} runs had to be repeated: no leader took messages.")
    return lines


def report(comparison_run):
    """Prints the whole report."""
    options = comparison_run.options
    table = comparison.markdown_table if options.markdown else comparison.text_table
    blocks = ["\n".join(comparison_run.header)]
    if comparison_run.results:
        blocks.append(table(comparison.HEADINGS, comparison.rows(comparison_run.results)))
    if comparison_run.idles:
        headings = [f"over {options.idle_seconds} s", "brokers", *(system.label for system in comparison_run.systems)]
        blocks.append(table(headings, comparison.idle_rows(comparison_run.idles)))
    blocks.append("\n".join(explain(comparison_run)))
    if not options.without_rocketmq:
        goals = {
            **{generator_case(64, 1, size): comparison.SYNC_RATIO for size in SIZES},
            **{producer_case(size): comparison.PRODUCER_RATIO for size in SIZES},
            **{name: comparison.FEATURE_RATIO for name in (TRANSACTIONS, TIMERS, POPS)},
        }
        lines = comparison.against_goals(comparison_run.results, comparison_run.idles, goals)
        blocks.append("\n".join(["Goals, and this run:", *(f"- {line}" for line in lines)]))
    print("\n\n".join(blocks))


def judge(checks, results):
    """Checks that plain sends and reads of old messages are as fast as with the earlier program."""
    sends = [generator_case(*load, size) for load in LOADS for size in SIZES]
    for name in [*sends, *map(old_case, SIZES)]:
        if name in results:
            ratios = comparison.ratios(results[name][OURS], results[name][EARLIER])
            text = f"{name}: {comparison.ratio_text(ratios)} as fast as before"
            checks.check(statistics.median(ratios) >= SLOWER, text, "it is slower")


def arguments():
    """Parses the command line."""
    parser = argparse.ArgumentParser(description="RaftMQ and RocketMQ 5.5.0 DLedger under the same loads.")
    parser.add_argument("--beside", type=pathlib.Path, help="another program of ours")
    parser.add_argument("--without-rocketmq", action="store_true", help="compares only with that program")

    def add(name, default, text):
        parser.add_argument(name, type=type(default), default=default, help=f"{text} ({default})")

    add("--seconds", 10, "measured time of a run; of RocketMQ's Producer in tens")
    add("--rounds", 3, "runs of each case at each cluster")
    add("--warm-up", 60, "seconds of load on each cluster before the first round")
    add("--idle-seconds", 20, "time over which idle brokers are watched")
    add("--heap", "1g", "heap of each Java broker")
    add("--parts", ",".join(PARTS), "what is measured, a comma list")
    parser.add_argument("--markdown", action="store_true", help="tables for the documentation")
    speed.add_arguments(parser)
    options = parser.parse_args()
    speed.complete(parser, options)
    options.parts = options.parts.split(",")
    if options.beside:
        options.beside = options.beside.resolve()
    if options.without_rocketmq:
        if not options.beside:
            parser.error("--without-rocketmq needs --beside")
        # RocketMQ's Producer needs Java, and reports less than `raftmq bench`.
        options.parts = [part for part in options.parts if part != "producer"]
    if not set(options.parts) <= set(PARTS):
        parser.error(f"--parts takes {', '.join(PARTS)}")
    for name in ("seconds", "rounds", "idle_seconds"):
        if getattr(options, name) < 1:
            parser.error(f"--{name.replace('_', '-')} is at least 1")
    return options


def run(checks):
    options = arguments()
    if options.systems:
        speed.run(checks, options, machine())
        return
    top = header(options)
    with e2e.temporary_folder() as folder:
        systems = [Ours(folder)]
        if options.beside:
            systems.append(Earlier(folder / "earlier", str(options.beside)))
        if not options.without_rocketmq:
            systems.append(Theirs(folder / "rocketmq", options.heap, THEIR_SETTINGS))
        try:
            progress("starting the clusters")
            for system in reversed(systems):
                system.start()
                if "pops" in options.parts and isinstance(system, Ours):
                    system.enable_filters()
            comparison_run = Comparison(options, folder, systems)
            comparison_run.header = top
            comparison_run.run_all()
        finally:
            for system in systems:
                system.stop()
        report(comparison_run)
        checks.check(comparison_run.results or comparison_run.idles, "the comparison has figures")
        if options.beside:
            judge(checks, comparison_run.results)


if __name__ == "__main__":
    e2e.main(run)
