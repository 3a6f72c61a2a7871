"""Looks for stalls: a long run at a fixed rate, while segments roll, checkpoints are taken and the log is purged."""

import concurrent.futures
import statistics
from collections.abc import Callable

from speed import bare
from speed.cases import Case
from speed.everyday import sends
from speed.group import Group
from speed.results import Figures
from speed.sites import Site

SEGMENT_BYTES = 256 << 20
# A full segment is deleted at the next look, within ten seconds.
SETTINGS = {
    "mappedFileSizeCommitLog": SEGMENT_BYTES,
    "fileReservedTime": 0,
    "deleteWhen": ";".join(f"{hour:02d}" for hour in range(24)),
}


def measure(new_site: Callable[[], Site], program: str, rate: int, seconds: int) -> Figures:
    """The bare loop writes as much, half before and half after. At the same time, it would excuse the stalls that the
    brokers cause on the disk. The calmer half counts, so that one hiccup of the machine excuses nothing either."""

    def bare_half() -> list[float]:
        with new_site() as site:
            return bare.paced(site, rate * len(bare.RECORD), seconds / 2)

    waits = bare_half()
    with new_site() as site:
        figures = _load(Group(site, program, SETTINGS), rate, seconds)
    waits = min(waits, bare_half(), key=max)
    thousandths = statistics.quantiles(waits, n=1000, method="inclusive")
    return {**figures, "bare_p50": thousandths[499], "bare_p99.9": thousandths[-1], "bare_max": max(waits)}


def _load(group: Group, rate: int, seconds: int) -> Figures:
    load = sends(Case("steady", 8, 1024, rate=rate))
    group.bench(group.site.warm_up_seconds, *load)
    checkpoints: set[str] = set()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        run = pool.submit(group.metered, seconds, *load)
        while not concurrent.futures.wait([run], timeout=1).done:
            checkpoints.update(path.stem for path in group.volumes[0].glob("store/checkpoint/checkpoint-*"))
    return {
        **run.result(),
        "offered": rate,
        "rolls": group.metric("raftmq_log_end_physical_offset") // SEGMENT_BYTES,
        "checkpoints": len(checkpoints),
        "purges": group.metric("raftmq_log_segments_removed_total"),
    }
