"""Kafka in KRaft mode: three replicas, `acks=all` and `min.insync.replicas=2`."""

import itertools
import os
import signal
import time
from collections.abc import Sequence

import configured
from speed import programs, usage
from speed.cases import Case
from speed.peer import Peer
from speed.results import Figures
from speed.sites import REPLICAS, Site

# The collector of Kafka's start script.
JVM = ("-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+AlwaysPreTouch")
# Compiler threads that end would take their CPU time with them.
OPTIONS = ("-XX:-UseDynamicNumberOfCompilerThreads", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")

HOUR_MS = 3_600_000
SETTINGS = {
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "PEERS",
    "listener.security.protocol.map": "CLIENTS:PLAINTEXT,PEERS:PLAINTEXT,CONTROLLER:PLAINTEXT",
    "min.insync.replicas": 2,
    "auto.create.topics.enable": "false",
    # The kernel sizes socket buffers, as for the other systems.
    "socket.send.buffer.bytes": -1,
    "socket.receive.buffer.bytes": -1,
    "replica.socket.receive.buffer.bytes": -1,
    # A pause must not look like a failure.
    "broker.session.timeout.ms": HOUR_MS,
    "controller.quorum.fetch.timeout.ms": HOUR_MS,
    "controller.quorum.request.timeout.ms": HOUR_MS,
    # Topics come and go without waits.
    "replica.fetch.backoff.ms": 50,
    "log.initial.task.delay.ms": 0,
    "log.segment.delete.delay.ms": 100,
}


class Kafka(Peer):
    """Three brokers, of which the first is also the controller. The JVMs are paused out of turn."""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        java = ["java", *JVM, *OPTIONS, "-cp", programs.installed("kafka.cp").read_text().strip()]
        controller, *ports = configured.free_ports(1 + REPLICAS)
        peers = configured.free_ports(REPLICAS)
        host = site.link(peers)
        nodes = []
        for number, (port, peer, volume) in enumerate(zip(ports, peers, self.volumes, strict=True)):
            controls = "" if number else f",CONTROLLER://127.0.0.1:{controller}"
            settings = {
                **SETTINGS,
                "node.id": number,
                "process.roles": "broker,controller" if controls else "broker",
                "controller.quorum.voters": f"0@127.0.0.1:{controller}",
                "listeners": f"CLIENTS://127.0.0.1:{port},PEERS://127.0.0.1:{peer}{controls}",
                "advertised.listeners": f"CLIENTS://127.0.0.1:{port},PEERS://{host}:{peer}",
                "log.dirs": volume,
            }
            nodes.append("".join(f"{key}={value}\n" for key, value in settings.items()))
        self.start_server([*java, "-Xms3g", "-Xmx3g", "KafkaNodes"], *nodes)
        self.start_generator([*java, "-Xms1g", "-Xmx1g", "KafkaLoad", f"127.0.0.1:{ports[0]}"])

    def warm_up(self, cases: Sequence[Case], seconds: int) -> None:
        """Shows the JVMs every path, and then the many small requests after which they compile what runs only once a
        request."""
        end = time.monotonic() + seconds
        for number, case in enumerate(cases):
            self.measure(case, 1, synced=number == 0)
        loads = itertools.cycle([(Case("requests", 4), 15), *((case, 2) for case in cases if case.in_flight > 1)])
        while (left := int(end - time.monotonic())) > 0:
            case, length = next(loads)
            self.measure(case, min(length, left), synced=False)
        # What is left to compile must not take the cores from a measured run.
        for pid in (*self.pids, self.generator.pid):
            for thread in usage.threads(pid, *usage.JIT_THREADS):
                os.setpriority(os.PRIO_PROCESS, thread, 10)

    def measure(self, case: Case, seconds: int, synced: bool) -> Figures:
        """Asynchronous senders share a producer, as Kafka advises; it batches whatever is waiting."""
        clients = case.connections if case.in_flight == 1 else 1
        producer = {"acks": "all", "linger.ms": 0, "send.buffer.bytes": -1}
        if case.in_flight > 1:
            # Several full batches fit the window, and each fits a request.
            batch_bytes = min(case.window * case.size // 4, 1_000_000)
            producer |= {"batch.size": batch_bytes, "linger.ms": 0 if case.rate else 5}
        log = {"flush.messages": 1} if synced else {}
        # With a small window, more partitions only make the batches smaller.
        partitions = REPLICAS if case.batch > 1 else 1
        self._signal(signal.SIGCONT)
        try:
            shape = {"clients": clients, "inFlight": case.window // clients, "partitions": partitions}
            return self.run(case, seconds, producer=producer, log=log, **shape)
        finally:
            self._signal(signal.SIGSTOP)

    def _signal(self, number: int) -> None:
        for pid in (*self.pids, self.generator.pid):
            os.kill(pid, number)
