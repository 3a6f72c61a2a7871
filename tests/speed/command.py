"""The flags and checks of `compare.py --systems`."""

import argparse
import pathlib
import subprocess
from collections.abc import Callable, Collection

import cluster as e2e
import disks
from speed import report
from speed.cases import CASES, EARLIER, IDLE, PRODUCTION, ROCKETMQ, SOAK, STEADY, SYSTEMS
from speed.page_cache import Ballast
from speed.results import BARE, Results
from speed.rounds import Rounds
from speed.sites import CLOUD, DISK_CAP, LOCAL
from speed.targets import TARGETS, unmeasured, verdicts

USUAL_CASES = (*CASES, STEADY, IDLE)
ALL_CASES = (*USUAL_CASES, PRODUCTION, SOAK)

# What the bare probe must find in the cloud profile.
CLOUD_RANGES = {"round_trip_ms": (0.8, 1.5), "sync_ms": (0.9, 2), "disk_mb_s": (0.9e-6 * DISK_CAP, 1.1e-6 * DISK_CAP)}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("beside NATS and Kafka instead of RocketMQ")
    for flag, names in (("--systems", SYSTEMS), ("--cases", ALL_CASES), ("--targets", tuple(TARGETS))):
        group.add_argument(flag, type=_list_of(names), default=[], help=f"a comma list of {', '.join(names)}")
    group.add_argument("--profile", choices=(LOCAL, CLOUD), default=LOCAL, help="cloud has slow links and disks")
    group.add_argument("--steady-seconds", type=int, default=60, help="length of the case steady (60)")
    group.add_argument("--soak-seconds", type=int, default=2700, help="length of the case soak (2700)")
    group.add_argument("--soak-rate", type=int, default=2000, help="its messages a second (2000)")
    group.add_argument("--kill-interval", type=int, default=300, help="its seconds between two kills (300)")
    group.add_argument("--json", type=pathlib.Path, help="a file for the figures, written after each run")


def complete(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Refuses flags that do not fit together, and adds the cases that others need."""
    if not options.systems and (options.cases or options.targets or options.json or options.profile != LOCAL):
        parser.error("--cases, --targets, --profile and --json need --systems")
    if EARLIER in options.systems and not options.beside:
        parser.error(f"the system {EARLIER} needs --beside")
    if ROCKETMQ in options.systems and options.profile == CLOUD:
        parser.error(f"the system {ROCKETMQ} does not run in the cloud profile")
    for name, least in (("steady_seconds", 1), ("soak_seconds", 60), ("soak_rate", 100), ("kill_interval", 20)):
        if getattr(options, name) < least:
            parser.error(f"--{name.replace('_', '-')} is at least {least}")
    needed = [case for target in options.targets for case in TARGETS[target][0]]
    options.cases = {*options.cases, *needed} or set(USUAL_CASES)
    if STEADY in options.cases:
        options.cases.add("many")


def run(checks: e2e.Checks, options: argparse.Namespace, machine: str) -> None:
    """Measures and reports. A missed goal is no failure."""
    if options.profile == CLOUD:
        disks.private_mounts()
    results = Results(options.profile, {"machine": machine, "rounds": f"{options.rounds} of {options.seconds} s"})
    with (
        e2e.temporary_folder() as folder,
        Ballast(folder) as ballast,
        Rounds(options, folder, results, ballast) as rounds,
    ):
        for system, program in rounds.builds.items():
            results.setting[system] = subprocess.check_output([program, "--version"], text=True, timeout=10).strip()
        try:
            rounds.run()
        finally:
            print(report.text(results, options.markdown), flush=True)
        checks.check(results.runs and not results.errors, "every run succeeded", "\n".join(results.errors))
        judge(checks, results, options.targets)
        for figure, (low, high) in CLOUD_RANGES.items() if options.profile == CLOUD else ():
            if value := results.median(BARE, BARE, figure):
                checks.check(low <= value <= high, f"the cloud's {figure} is {low:g} to {high:g}", f"{value:.2f}")


def judge(checks: e2e.Checks, results: Results, required: Collection[str] = ()) -> None:
    """Checks the limits and prints the goals. Each limit of a `required` target must have been measured."""
    for target in TARGETS:
        for verdict in verdicts(results, target):
            record = checks.speed if verdict.is_limit else checks.goal
            record(verdict.reached, f"{results.profile}, {verdict.demand}", verdict.measured)
    for target in required:
        for verdict in unmeasured(results, target):
            if e2e.CHECKS_SPEED:
                checks.check(False, f"{results.profile}, {verdict.demand}", "not measured")
            else:
                print(f"speed limit not measured: {results.profile}, {verdict.demand}")


def _list_of(names: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        chosen = text.split(",")
        if not set(chosen) <= set(names):
            raise argparse.ArgumentTypeError(f"takes {', '.join(names)}")
        return list(dict.fromkeys(chosen))

    return parse
