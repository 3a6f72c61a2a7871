"""Three RaftMQ brokers under `raftmq bench`. A group serves one run, so it does nothing out of turn."""

import concurrent.futures
import functools
import os
import time
from collections.abc import Mapping
from typing import Any

import cluster as e2e
import configured
from speed import everyday, page_cache, usage
from speed.cases import Case
from speed.everyday import TIMEOUT, sends
from speed.results import Figures, figures_of
from speed.sites import Site

TOPIC = "speed"
# Time after the start until brokers count as idle. Unit: seconds.
SETTLE = 3


class Group:
    """Running brokers of `program`. The generator is always the program under test."""

    def __init__(self, site: Site, program: str, settings: Mapping[str, object] | None = None) -> None:
        self.site = site
        self.volumes = site.volumes()
        reserved = len(e2e.RESERVED)
        self.brokers = brokers = configured.Brokers(site.folder, dict(settings or {}))
        # Hundreds of groups would use up the ports.
        for reservation in e2e.RESERVED[reserved:]:
            site.callback(reservation.close)
        brokers.binary_of = lambda _name: program
        self.prepare(brokers)
        nodes = brokers.all_nodes.values()
        ports = [int(node["raftAddress"].split(":")[1]) for node in nodes]
        host = site.link(ports)
        for node, port, volume in zip(nodes, ports, self.volumes, strict=True):
            node.update(raftAddress=f"{host}:{port}", dataDir=str(volume))
        site.callback(self._kill)
        brokers.start()
        self.leader: str = brokers.await_leader()
        self.pids: list[int] = [process.pid for process in brokers.processes.values()]
        self._await_rest()

    def prepare(self, brokers: configured.Brokers) -> None:
        """Completes the settings before the start."""
        configured.share_name_server(brokers)

    def measure(self, case: Case, seconds: int) -> Figures:
        """Runs a case after a warm-up."""
        if case.pulled_topics:
            return self._catch_up(case)
        if case.has_readers:
            return self._beside_readers(case, seconds)
        if case.backlog:
            fill = Case("backlog", 4, 2, size=case.size, batch=100, queues=case.queues)
            if self.bench(TIMEOUT, *sends(fill), "-m", case.backlog)["messages"] < case.backlog:
                raise e2e.Broken("the backlog is incomplete")
        if case.pops:
            pops, warm_up = ["pop", "-c", case.connections], case.backlog // 10
            self.bench(1, *pops, "-m", warm_up)
            # The warm-up takes a few more than it is asked to.
            return self.metered(seconds, *pops, "-m", case.backlog - 2 * warm_up)
        if case.acknowledges:
            grpc = ["pop", "--grpc", self.brokers.all_nodes[self.leader]["grpcAddress"]]
            entries = functools.partial(self.metric, "raftmq_raft_committed_index")
            return everyday.measure(self.bench, case, (self.site.warm_up_seconds, seconds), self.pids, grpc, entries)
        if case.rate:
            return self._end_to_end(case, seconds)
        load = [*sends(case), "-m", case.messages_max]
        if case.backlog:
            # Opening many connections takes time, so these cases warm up the ones that they measure.
            return figures_of(self.bench(seconds, *load, "--warmup", 1))
        self.bench(self.site.warm_up_seconds, *load)
        return self.metered(seconds, *load)

    def idle(self, seconds: int) -> Figures:
        """Returns the memory and CPU share of the brokers that use most."""
        time.sleep(SETTLE)
        before = {pid: usage.cpu_seconds(pid) for pid in self.pids}
        time.sleep(seconds)
        return {
            "cpu_percent": max(100 * (usage.cpu_seconds(pid) - cpu) / seconds for pid, cpu in before.items()),
            "memory_mib": max(e2e.memory_bytes(pid) for pid in self.pids) / 2**20,
            "anonymous_mib": max(e2e.memory_bytes(pid, "RssAnon") for pid in self.pids) / 2**20,
        }

    def bench(self, seconds: int, *arguments: object) -> dict[str, Any]:
        """Runs `raftmq bench`, and returns its report."""
        return everyday.bench(self.brokers.name_server(), TOPIC, seconds, *arguments)

    def metered(self, seconds: int, *arguments: object) -> Figures:
        """Runs `raftmq bench`, and also returns what its messages have cost."""
        before, meter = self._counters(), usage.Meter(self.pids)
        report = self.bench(seconds, *arguments)
        messages = report["messages"]
        costs = meter.per_message(messages)
        used = {name: value - before[name] for name, value in self._counters().items()}
        if used["device"]:
            costs["disk_bytes"] = used["device"] / len(self.pids) / messages
            costs["disk_per_log"] = used["device"] / len(self.pids) / used["log"]
        return {
            **figures_of(report),
            **costs,
            "generator_us": 1e6 * report["processes"][0]["cpuSeconds"] / messages,
            "entries": used["entries"] / messages,
            "raft_us": 1e6 * used["raft"] / messages,
            "raft_percent": 100 * used["raft"] / used["leader"],
            "log_mb_s": used["log"] / report["seconds"] / 1e6,
        }

    def metric(self, name: str) -> float:
        """Returns a metric of the leader."""
        return float(self.brokers.metric(self.leader, name))

    def _await_rest(self) -> None:
        """New brokers preallocate their logs, which is no part of any case."""

        def rests() -> bool:
            before = sum(map(usage.dirtied_bytes, self.pids))
            time.sleep(0.3 if self.site.is_cloud else 0.1)
            return sum(map(usage.dirtied_bytes, self.pids)) == before

        e2e.await_that("the brokers to stop writing", TIMEOUT, rests)

    def _counters(self) -> Figures:
        leader = self.brokers.processes[self.leader].pid
        # Indexes are written lazily, but their bytes count too.
        os.sync()
        return {
            "device": usage.device_bytes(self.volumes),
            "raft": usage.thread_seconds(leader, "raft"),
            "leader": usage.cpu_seconds(leader),
            "entries": self.metric("raftmq_raft_committed_index"),
            "log": self.metric("raftmq_log_end_physical_offset"),
        }

    def _catch_up(self, case: Case) -> Figures:
        # Single sends, so that the messages of a queue lie far apart.
        fill, topics = Case("backlog", 8, 64, size=case.size, queues=case.queues), ["--topics", case.pulled_topics]
        if self.bench(TIMEOUT, *sends(fill), *topics, "-m", case.backlog)["messages"] < case.backlog:
            raise e2e.Broken("the backlog is incomplete")
        meter = usage.Meter(self.pids)
        report = self.bench(TIMEOUT, "consume", "-c", case.connections, *topics, "--until-empty")
        if report["messages"] < case.backlog:
            raise e2e.Broken(f"only {report['messages']} of {case.backlog} messages were read")
        return {"rate": figures_of(report)["rate"], "failed": report["failed"], **meter.per_message(report["messages"])}

    def _beside_readers(self, case: Case, seconds: int) -> Figures:
        """Returns the figures of the producers, and the rate at which the backlog is read."""
        if self.bench(TIMEOUT, *sends(case), "-m", case.backlog)["messages"] < case.backlog:
            raise e2e.Broken("the backlog is incomplete")
        for volume in self.volumes:
            page_cache.evict(volume)
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            readers = [
                pool.submit(self.bench, seconds, "consume", "-c", 4, "-g", start, "--from", start)
                for start in ("first", "last")
            ]
            sent = self.bench(seconds, *sends(case), "-m", case.messages_max - case.backlog)
        backlog, tail = (reader.result() for reader in readers)
        failed = sum(read["failed"] + read["offsetsMissing"] for read in (backlog, tail))
        return {**figures_of(sent), "backlog_rate": backlog["messagesPerSecond"], "failed": sent["failed"] + failed}

    def _end_to_end(self, case: Case, seconds: int) -> Figures:
        warm_up = self.site.warm_up_seconds
        # Creates the topic, so that both sides start at once.
        self.bench(TIMEOUT, *sends(case), "-m", 1)
        messages = case.rate * (warm_up + seconds)
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            reading = pool.submit(self.bench, seconds + 5, "consume", "--warmup", warm_up, "-m", messages + 1)
            sent = self.bench(seconds + 5, *sends(case), "--warmup", warm_up, "-m", messages)
        read = reading.result()
        return {**figures_of(read), "failed": sent["failed"] + sent["unsent"] + read["failed"] + read["offsetsMissing"]}

    def _kill(self) -> None:
        for process in self.brokers.processes.values():
            process.kill()
        for process in self.brokers.processes.values():
            process.wait(e2e.STOP_TIMEOUT)
