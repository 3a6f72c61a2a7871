"""RocketMQ 5.5 in DLedger mode. Its consumer pulls, as most of its users' do, which costs it less than pops."""

import functools
import itertools

import java
from speed import everyday
from speed.cases import Case
from speed.results import Figures
from speed.sites import Site


class RocketMq:
    """Three brokers with their defaults. Idle ones take much of a core, so no other system may run beside them."""

    version = "5.5.0"

    def __init__(self, site: Site) -> None:
        self.warm_up_seconds = site.warm_up_seconds + 2
        self.cluster = java.DLedgerCluster(site.scratch())
        site.callback(self.cluster.stop)
        self.cluster.start()
        self._topics = (f"speed{number}" for number in itertools.count())

    def measure(self, case: Case, seconds: int) -> Figures:
        run = functools.partial(everyday.bench, self.cluster.name_server(), next(self._topics))
        pids = list(self.cluster.pids().values())
        return everyday.measure(run, case, (self.warm_up_seconds, seconds), pids, ["consume"])
