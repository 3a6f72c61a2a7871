"""RocketMQ 5.5 in DLedger mode. Its consumer pops over remoting, which spares it the proxy."""

import functools
import itertools
import os
import signal
from collections.abc import Iterable

import java
from speed import everyday
from speed.cases import Case
from speed.results import Figures
from speed.sites import Site


class RocketMq:
    """Three brokers with their defaults. Out of turn they are paused, because idle ones take much of a core."""

    version = "5.5.0"

    def __init__(self, site: Site) -> None:
        self.site = site
        self.cluster = java.DLedgerCluster(site.scratch())
        site.callback(self.cluster.stop)
        self.cluster.start()
        self.pids: list[int] = list(self.cluster.pids().values())
        site.callback(self._signal, signal.SIGCONT)
        self._topics = (f"speed{number}" for number in itertools.count())

    def warm_up(self, cases: Iterable[Case], seconds: int) -> None:
        """Runs the highest rate that cold JVMs can take, so that they compile the hot code."""
        if rates := [case for case in cases if case.rate <= 1000]:
            self.measure(max(rates, key=lambda case: case.rate), seconds)

    def measure(self, case: Case, seconds: int) -> Figures:
        self._signal(signal.SIGCONT)
        try:
            self.cluster.await_leader()
            run = functools.partial(everyday.bench, self.cluster.name_server(), next(self._topics))
            return everyday.measure(run, case, (self.site.warm_up_seconds + 2, seconds), self.pids)
        finally:
            self._signal(signal.SIGSTOP)

    def _signal(self, number: signal.Signals) -> None:
        for pid in self.pids:
            os.kill(pid, number)
