"""RaftMQ's targets of speed: the goals, the limits against regression, and whether results keep them."""

import dataclasses
import statistics
from collections.abc import Callable, Iterator

from speed.cases import CASES, EARLIER, EVERYDAY, IDLE, OURS, PRODUCTION, SOAK, STEADY
from speed.results import BARE, Results
from speed.sites import CLOUD, DISK_CAP


@dataclasses.dataclass(frozen=True)
class Verdict:
    """A figure of each round, whose median is held against a bound."""

    subject: str
    values: list[float]
    bound: float
    is_minimum: bool = False
    # A limit must hold. Any other bound is a goal.
    is_limit: bool = False

    def with_limit(self, limit: float) -> tuple["Verdict", "Verdict"]:
        """Returns this goal, and a limit for the same figure."""
        return self, dataclasses.replace(self, bound=limit, is_limit=True)

    @property
    def reached(self) -> bool:
        median = statistics.median(self.values)
        return median >= self.bound if self.is_minimum else median <= self.bound

    @property
    def demand(self) -> str:
        return f"{self.subject}: at {'least' if self.is_minimum else 'most'} {self.bound:.2f}"

    @property
    def measured(self) -> str:
        spread = f", from {min(self.values):.2f} to {max(self.values):.2f}" if len(self.values) > 1 else ""
        return f"measured {statistics.median(self.values):.2f}{spread}"


COSTLY = ("senders", "many", "small", "pop")
RIVALS = {"senders": ("nats", 3.0), "many": ("nats", 2.0), "small": ("nats", 2.0), "batches": ("kafka", 1.0)}
# Limits are against rivals that sync too, so that a slow disk hits both sides.
SYNCED_RIVALS = {**dict.fromkeys(("senders", "many", "small"), ("nats-synced", 1.2)), "batches": ("kafka-synced", 0.4)}
# The limits of disk bytes for a byte of the log. The less a sync carries, the more its last block adds.
DISK_LIMITS = {"senders": 2.1, "many": 1.45, STEADY: 1.6}
ENTRY_LIMITS = dict(zip(EVERYDAY, (1.5, 0.7, 0.1), strict=True))
GROWTH_LIMITS = {"memory_mib": 1.2, "files": 1.2, "p99": 1.5}
TENFOLD = ("queues", "connections", "backlog")


def _cpu(results: Results) -> Iterator[Verdict]:
    for case in COSTLY:
        ratios = results.ratios("cpu_us", (case, OURS), (case, EARLIER))
        yield from Verdict(f"{CASES[case].title}: CPU time / the earlier build's", ratios, 0.5).with_limit(1.35)


def _rates(results: Results) -> Iterator[Verdict]:
    # In the cloud, the cap of the disk sets the rate of every system.
    limits = {} if results.profile == CLOUD else SYNCED_RIVALS
    for rivals, is_limit in ((RIVALS, False), (limits, True)):
        for case, (rival, bound) in rivals.items():
            ratios = results.ratios("rate", (case, OURS), (case, rival))
            subject = f"{CASES[case].title}: rate / that of {rival}"
            yield Verdict(subject, ratios, bound, is_minimum=True, is_limit=is_limit)


def _everyday(results: Results) -> Iterator[Verdict]:
    for case in EVERYDAY:
        title = CASES[case].title
        if EVERYDAY[case] <= 1000:
            ratios = results.ratios("cpu_us", (case, OURS), (case, "nats-synced"))
            yield from Verdict(f"{title}: CPU time / that of nats-synced", ratios, 0.5).with_limit(0.9)
        entries = results.values(case, OURS, "entries")
        yield Verdict(f"{title}: log entries for a message", entries, ENTRY_LIMITS[case], is_limit=True)


def _disk(results: Results) -> Iterator[Verdict]:
    for case, limit in DISK_LIMITS.items():
        title = CASES[case].title if case in CASES else case
        ratios = results.values(case, OURS, "disk_per_log")
        yield from Verdict(f"{title}: disk bytes / log bytes", ratios, 1.15).with_limit(limit)
    if results.profile == CLOUD:
        shares = [1e6 * growth / DISK_CAP for growth in results.values("many", OURS, "log_mb_s")]
        yield from Verdict("growth of the log / the disk's cap", shares, 0.85, is_minimum=True).with_limit(0.7)


def _latency(results: Results) -> Iterator[Verdict]:
    runs = [run for run in results.rounds(STEADY, OURS) if run]
    events = [min(run["rolls"], run["checkpoints"], run["purges"]) for run in runs]
    yield Verdict("steady: rolls, checkpoints and purges, each", events, 1, is_minimum=True, is_limit=True)
    for run in runs:
        yield Verdict("steady: rate / offered rate", [run["rate"] / run["offered"]], 0.99, is_minimum=True)
        # No limit: a virtual disk pauses when it likes.
        bound = 5 * run["p50"] + run["bare_p99.9"]
        yield Verdict("steady: p99.9 in ms, against five medians and the bare p99.9", [run["p99.9"]], bound)
    sync = results.median(BARE, BARE, "sync_ms") or 0
    bound = sync + (results.median(BARE, BARE, "round_trip_ms") or 0) + 0.3
    medians = results.values("one", OURS, "p50") if sync else []
    subject = "1 sender: median in ms, against a sync, a round trip and 0.3"
    yield from Verdict(subject, medians, bound).with_limit(4 * bound)


def _idle(results: Results) -> Iterator[Verdict]:
    # The goal is for the packaged program. A `--release` build maps twice as much code.
    yield from Verdict("idle broker, MiB", results.values(IDLE, OURS, "memory_mib"), 25).with_limit(60)
    yield Verdict("idle broker, anonymous MiB", results.values(IDLE, OURS, "anonymous_mib"), 10, is_limit=True)
    yield from Verdict("idle broker, % of a core", results.values(IDLE, OURS, "cpu_percent"), 0.5).with_limit(2)


def _scale(results: Results) -> Iterator[Verdict]:
    for case in TENFOLD:
        ratios = results.ratios("rate", (case, OURS), ("base", OURS))
        yield from Verdict(f"{CASES[case].title}: share of the rate", ratios, 0.9, is_minimum=True).with_limit(0.65)


def _production(results: Results) -> Iterator[Verdict]:
    ratios = results.ratios("rate", (PRODUCTION, OURS), (PRODUCTION, EARLIER))
    yield from Verdict("production: rate / the earlier build's", ratios, 2, is_minimum=True).with_limit(0.7)


def _soak(results: Results) -> Iterator[Verdict]:
    runs = [run for run in results.rounds(SOAK, OURS) if run]
    events = [min(run["kills"], run["purged_segments"]) for run in runs]
    yield Verdict("soak: kills and purged segments, each", events, 1, is_minimum=True, is_limit=True)
    for figure, limit in GROWTH_LIMITS.items():
        subject = f"soak: {figure} in the last third / the middle one"
        yield Verdict(subject, [run[f"{figure}_growth"] for run in runs], limit, is_limit=True)


# The cases that each target needs, and its judge.
TARGETS: dict[str, tuple[tuple[str, ...], Callable[[Results], Iterator[Verdict]]]] = {
    "cpu": (COSTLY, _cpu),
    "rates": (tuple(RIVALS), _rates),
    "everyday": (tuple(EVERYDAY), _everyday),
    "disk": (tuple(DISK_LIMITS), _disk),
    "stalls": (("one", STEADY), _latency),
    "idle": ((IDLE,), _idle),
    "scale": (("base", *TENFOLD), _scale),
    "production": ((PRODUCTION,), _production),
    "soak": ((SOAK,), _soak),
}


def verdicts(results: Results, target: str) -> list[Verdict]:
    """Judges the parts of a target that were measured."""
    return [verdict for verdict in TARGETS[target][1](results) if verdict.values]


def unmeasured(results: Results, target: str) -> list[Verdict]:
    """Returns the limits of a target for which there is no figure."""
    return [verdict for verdict in TARGETS[target][1](results) if verdict.is_limit and not verdict.values]
