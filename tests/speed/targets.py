"""RaftMQ's six targets of speed, and whether results reach them."""

import dataclasses
import statistics
from collections.abc import Callable, Iterator

from speed.cases import CASES, EARLIER, IDLE, OURS, STEADY
from speed.results import BARE, Results
from speed.sites import CLOUD, DISK_CAP


@dataclasses.dataclass(frozen=True)
class Verdict:
    """A figure of each round, whose median must keep a bound."""

    subject: str
    values: list[float]
    bound: float
    is_minimum: bool = False

    @property
    def reached(self) -> bool:
        median = statistics.median(self.values)
        return median >= self.bound if self.is_minimum else median <= self.bound

    def __str__(self) -> str:
        goal = f"{self.subject}: at {'least' if self.is_minimum else 'most'} {self.bound:.2f}"
        spread = f" ({min(self.values):.2f}-{max(self.values):.2f})" if len(self.values) > 1 else ""
        outcome = "reached" if self.reached else "MISSED"
        return f"{goal}, measured {statistics.median(self.values):.2f}{spread}: {outcome}"


COSTLY = ("senders", "many", "small", "pop")
RIVALS = {"senders": ("nats", 3), "many": ("nats", 2), "small": ("nats", 2), "batches": ("kafka", 1)}
TENFOLD = ("queues", "connections", "backlog")


def _cpu(results: Results) -> Iterator[Verdict]:
    for case in COSTLY:
        ratios = results.ratios("cpu_us", (case, OURS), (case, EARLIER))
        yield Verdict(f"{CASES[case].title}: CPU time / the earlier build's", ratios, 0.5)


def _rates(results: Results) -> Iterator[Verdict]:
    for case, (rival, goal) in RIVALS.items():
        ratios = results.ratios("rate", (case, OURS), (case, rival))
        yield Verdict(f"{CASES[case].title}: rate / that of {rival}", ratios, goal, is_minimum=True)


def _disk(results: Results) -> Iterator[Verdict]:
    for case in ("senders", "many", STEADY):
        title = CASES[case].title if case in CASES else case
        yield Verdict(f"{title}: disk bytes / log bytes", results.values(case, OURS, "disk_per_log"), 1.15)
    if results.profile == CLOUD:
        shares = [1e6 * growth / DISK_CAP for growth in results.values("many", OURS, "log_mb_s")]
        yield Verdict("growth of the log / the disk's cap", shares, 0.85, is_minimum=True)


def _latency(results: Results) -> Iterator[Verdict]:
    for run in filter(None, results.rounds(STEADY, OURS)):
        events = min(run["rolls"], run["checkpoints"], run["purges"])
        yield Verdict("steady: rolls, checkpoints and purges, each", [events], 1, is_minimum=True)
        yield Verdict("steady: rate / offered rate", [run["rate"] / run["offered"]], 0.99, is_minimum=True)
        bound = 5 * run["p50"] + run["bare_p99.9"]
        yield Verdict("steady: p99.9 in ms, against five medians and the bare p99.9", [run["p99.9"]], bound)
    if sync := results.median(BARE, BARE, "sync_ms"):
        bound = sync + (results.median(BARE, BARE, "round_trip_ms") or 0) + 0.3
        medians = results.values("one", OURS, "p50")
        yield Verdict("1 sender: median in ms, against a sync, a round trip and 0.3", medians, bound)


def _idle(results: Results) -> Iterator[Verdict]:
    yield Verdict("idle broker, MiB", results.values(IDLE, OURS, "memory_mib"), 25)
    yield Verdict("idle broker, % of a core", results.values(IDLE, OURS, "cpu_percent"), 0.5)


def _scale(results: Results) -> Iterator[Verdict]:
    for case in TENFOLD:
        ratios = results.ratios("rate", (case, OURS), ("base", OURS))
        yield Verdict(f"{CASES[case].title}: share of the rate", ratios, 0.9, is_minimum=True)


# The cases that each target needs, and its judge.
TARGETS: dict[str, tuple[tuple[str, ...], Callable[[Results], Iterator[Verdict]]]] = {
    "cpu": (COSTLY, _cpu),
    "rates": (tuple(RIVALS), _rates),
    "disk": (("senders", "many"), _disk),
    "stalls": (("one", STEADY), _latency),
    "idle": ((IDLE,), _idle),
    "scale": (("base", *TENFOLD), _scale),
}


def verdicts(results: Results, target: str) -> list[Verdict]:
    """Judges the parts of a target that were measured."""
    return [verdict for verdict in TARGETS[target][1](results) if verdict.values]
