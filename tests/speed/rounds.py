"""Gives each system its turn at each case, round after round, and goes on when a run fails."""

import argparse
import contextlib
import functools
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable

import cluster as e2e
from speed import bare, production, soak, steady, usage
from speed.cases import CASES, EARLIER, IDLE, OURS, PRODUCTION, ROCKETMQ, SOAK, STEADY, Case
from speed.group import Group
from speed.kafka import Kafka
from speed.nats import Nats
from speed.page_cache import Ballast
from speed.results import BARE, Figures, Results
from speed.rocketmq import RocketMq
from speed.sites import Site

FAILURES = (e2e.Broken, OSError, subprocess.SubprocessError)


class Rounds(contextlib.ExitStack):
    """One comparison. Leaving it stops the peers."""

    def __init__(self, options: argparse.Namespace, folder: pathlib.Path, results: Results, ballast: Ballast) -> None:
        super().__init__()
        self.options, self.folder, self.results, self.ballast = options, folder, results, ballast
        self.cases = {name: case for name, case in CASES.items() if name in options.cases}
        builds = {OURS: e2e.binary(), EARLIER: str(options.beside)}
        self.builds = {system: program for system, program in builds.items() if system in options.systems}
        self.peers: dict[str, Nats | Kafka] = {}
        self.has_started_kafka = False
        self.begin = time.monotonic()

    def run(self) -> None:
        os.sync()
        if IDLE in self.options.cases:
            for system in self.builds:
                self._record(IDLE, system, functools.partial(self._idle, system))
        for number in range(self.options.rounds if self.cases else 0):
            self._record(BARE, BARE, self._probe)
            turns = [(name, system) for name in self.cases for system in self.options.systems]
            # Every other round runs backwards, so that a drift of the machine favours nobody.
            for name, system in reversed(turns) if number % 2 else turns:
                if CASES[name].suits(system) and system != ROCKETMQ:
                    self._record(name, system, functools.partial(self._turn, CASES[name], system))
        self.close()
        suited = {name: case for name, case in self.cases.items() if case.suits(ROCKETMQ)}
        if ROCKETMQ in self.options.systems and suited:
            self._rocketmq(suited)
        if STEADY in self.options.cases:
            for system in self.builds:
                self._record(STEADY, system, functools.partial(self._steady, system))
        for number in range(self.options.rounds if PRODUCTION in self.options.cases else 0):
            for system in reversed(self.builds) if number % 2 else self.builds:
                self._record(PRODUCTION, system, functools.partial(self._production, system))
        if SOAK in self.options.cases and OURS in self.builds:
            self._record(SOAK, OURS, self._soak)

    def _record(self, case: str, system: str, measure: Callable[[], Figures]) -> None:
        # The run before has deleted its files, whose pages are free again.
        if case != IDLE:
            self.ballast.fill()
        try:
            figures = measure()
            error = f"{figures['failed']} requests failed" if figures.get("failed") else ""
        except FAILURES as failure:
            figures, error = {}, str(failure)
        self.results.add(case, system, figures)
        if error:
            self.results.errors.append(f"{case}, {system}: {error}")
        if self.options.json:
            self.results.save(self.options.json)
        outcome = error or (f"{figures['rate']:.0f}/s" if "rate" in figures else "done")
        print(f"{time.monotonic() - self.begin:6.1f} s  {case}, {system}: {outcome}", file=sys.stderr, flush=True)

    def _site(self, name: str) -> Site:
        return Site(self.options.profile, self.folder, name)

    def _probe(self) -> Figures:
        with self._site(BARE) as site:
            return bare.probe(site)

    def _idle(self, system: str) -> Figures:
        with self._site(system) as site:
            return Group(site, self.builds[system]).idle(self.options.idle_seconds)

    def _steady(self, system: str) -> Figures:
        highest = self.results.median("many", system, "rate")
        if not highest:
            raise e2e.Broken("the highest rate is unknown")
        new_site = functools.partial(self._site, STEADY)
        return steady.measure(new_site, self.builds[system], int(highest / 2), self.options.steady_seconds)

    def _production(self, system: str) -> Figures:
        new_site = functools.partial(self._site, PRODUCTION)
        return production.measure(new_site, self.builds[system], self.options.seconds)

    def _soak(self) -> Figures:
        plan = soak.Plan(self.options.soak_rate, self.options.soak_seconds, self.options.kill_interval)
        with self._site(SOAK) as site:
            return soak.measure(site, self.builds[OURS], plan)

    def _turn(self, case: Case, system: str) -> Figures:
        if system not in self.builds:
            return self._peer_turn(case, system)
        waiting = [pid for peer in self.peers.values() for pid in (*peer.pids, peer.generator.pid)]
        begin, cpu = time.monotonic(), usage.cpu_seconds(*waiting)
        with self._site(system) as site:
            figures = Group(site, self.builds[system]).measure(case, self.options.seconds)
        share = (usage.cpu_seconds(*waiting) - cpu) / (time.monotonic() - begin)
        return {**figures, "out_of_turn_percent": 100 * share}

    def _peer_turn(self, case: Case, system: str) -> Figures:
        make, synced = system.removesuffix("-synced"), system.endswith("-synced")
        # Kafka syncs by topic, so one warm cluster serves both ways.
        name = make if make == "kafka" else system
        with contextlib.ExitStack() as on_failure:
            peer = self.peers.pop(name, None)
            site = on_failure.enter_context(peer.site if peer else self.enter_context(self._site(name)))
            peer = peer or (self._warm_kafka(site) if make == "kafka" else Nats(site, synced))
            seconds = self.options.seconds
            figures = peer.measure(case, seconds, synced) if isinstance(peer, Kafka) else peer.measure(case, seconds)
            on_failure.pop_all()
        self.peers[name] = peer
        self.results.setting[make] = peer.version
        return figures

    def _rocketmq(self, cases: dict[str, Case]) -> None:
        """It has its rounds after the others', since it neither rests nor bears being paused."""
        with self._site(ROCKETMQ) as site:
            rocketmq = RocketMq(site)
            self.results.setting[ROCKETMQ] = rocketmq.version
            # Cold JVMs may refuse or miss messages; only the rounds count.
            with contextlib.suppress(e2e.Broken):
                rocketmq.measure(max(cases.values(), key=lambda case: case.rate), self.options.warm_up)
            for name, case in [*cases.items()] * self.options.rounds:
                self._record(name, ROCKETMQ, functools.partial(rocketmq.measure, case, self.options.seconds))

    def _warm_kafka(self, site: Site) -> Kafka:
        if self.has_started_kafka:
            raise e2e.Broken("Kafka has failed before, and takes too long to start again")
        self.has_started_kafka = True
        kafka = Kafka(site)
        kafka.warm_up([case for case in self.cases.values() if case.suits("kafka")], self.options.warm_up)
        return kafka
