"""The case `production`: the highest rate of the mixed load at which consumers get their messages promptly."""

import sys
import time
from collections.abc import Callable

import cluster as e2e
from speed import usage
from speed.deployment import Deployment
from speed.results import Figures
from speed.sites import Site
from speed.traffic import LIVE, PRODUCERS, Traffic

# Unit: ms.
P99_MAX = 50
# The search goes up from the first rate by a factor, or else down, and then narrows the gap. Unit: messages a second.
FIRST_RATE, LEAST_RATE, FACTOR, HALVINGS = 2000, 100, 2, 3
# A virtual disk pauses now and then for longer than `P99_MAX`, whatever the load is.
TRIES = 2
# Unit: seconds.
LAG = 2
# The archive uploads this often, and a shorter run would include an upload only by chance. Unit: seconds.
SECONDS_MIN = 5


def at_rate(site: Site, program: str, rate: int, seconds: int) -> Figures:
    """Runs the load on a new group. Latencies are those of the slower of the groups that keep up."""
    group = Deployment(site, program)
    traffic = Traffic(group, rate, seconds, LAG)
    time.sleep(traffic.warm_up)
    brokers, clients = usage.Meter(group.pids), usage.Meter(traffic.pids())
    # The producers must not have ended when they are measured.
    time.sleep(metered := seconds - 0.5)
    costs = {"cpu_us": brokers, "generator_us": clients}
    figures = {name: meter.per_message(round(rate * metered))["cpu_us"] for name, meter in costs.items()}
    reports = traffic.finish()
    if not all("endToEndMs" in reports[name] for name in LIVE):
        raise e2e.Broken(f"a group has got no message: {reports}")
    figures |= {share: max(reports[name]["endToEndMs"][share] for name in LIVE) for share in ("p50", "p99", "p99.9")}
    return {
        **figures,
        "rate": rate,
        "sent": sum(reports[name]["messages"] for name in PRODUCERS) / seconds,
        "errors": sum(report["failed"] for report in reports.values()),
        "missing": sum(traffic.missing().values()),
    }


def keeps_up(figures: Figures) -> bool:
    # The messages of a receive that has failed come again only after their invisible time.
    if figures["errors"]:
        return False
    if figures["missing"]:
        raise e2e.Broken(f"{figures['missing']} acknowledged messages have not arrived at {figures['rate']} a second")
    return figures["sent"] >= 0.99 * figures["rate"] and figures["p99"] < P99_MAX


def highest(attempt: Callable[[int], Figures]) -> Figures:
    """Returns the figures of the highest rate that keeps up."""
    best: Figures = {}
    rate, too_high, halvings = FIRST_RATE, 0, 0
    while rate >= LEAST_RATE and halvings <= HALVINGS:
        if found := next(filter(keeps_up, (attempt(rate) for _ in range(TRIES))), None):
            best = found
        else:
            too_high = rate
        if best and too_high:
            rate, halvings = round((best["rate"] * too_high) ** 0.5), halvings + 1
        else:
            rate = rate * FACTOR if best else rate // FACTOR
    if not best:
        raise e2e.Broken(f"not even {too_high} messages a second arrive with a p99 below {P99_MAX} ms")
    return best


def measure(new_site: Callable[[], Site], program: str, seconds: int) -> Figures:
    def attempt(rate: int) -> Figures:
        with new_site() as site:
            figures = at_rate(site, program, rate, max(seconds, SECONDS_MIN))
        print("  " + ", ".join(f"{name} {value:.0f}" for name, value in figures.items()), file=sys.stderr, flush=True)
        return figures

    return highest(attempt)
