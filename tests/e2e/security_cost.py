#!/usr/bin/env python3
"""Measures what access control and TLS cost together: the send rate, and the memory of an idle broker.

Each round starts an open and a secured group of three brokers, one after the other and in alternating order, so that a
drift of the machine hits both. The secured group enforces TLS on its client and Raft ports, and checks the signature
and the policy of an ordinary user. The generator runs on the same machine, so its signing and encryption count too.
"""

import argparse
import contextlib
import json
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import cluster as e2e
import configured
import measure
import remoting
from certificates import Authority

CONNECTIONS = 64
SIZE = 1024
TOPIC = "cost"
USER = ("sender", "secret-of-sender")
MIB = 1024 * 1024

# The least share of the open send rate, and its goal.
RATIO_MIN, RATIO_GOAL = 0.5, 0.8
# The most memory that is added to an idle broker. Unit: MiB.
MEMORY_MAX = 5


@dataclass(frozen=True)
class Sample:
    """Messages a second, failed sends, and the resident memory of the largest idle broker in MiB."""

    rate: float
    failed: int
    memory: float


class Group(configured.Brokers):
    """Three brokers that `measure` can load."""

    label = "RaftMQ"

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]


def secured_settings(ca: Authority) -> dict[str, object]:
    server = ca.issue("server")
    peer = ca.issue("peer", ["URI:raftmq://E2eCluster/E2eBroker/*"])
    return {
        **configured.SECURED,
        "tls.server.mode": "enforcing",
        "tls.server.certPath": server.cert,
        "tls.server.keyPath": server.key,
        "tls.client.trustCertPath": ca.cert,
        "raftTlsMode": "enforcing",
        "raftTlsCertPath": peer.cert,
        "raftTlsKeyPath": peer.key,
        "raftTlsTrustCertPath": ca.cert,
    }


@contextlib.contextmanager
def running(folder: Path, settings: dict[str, object]) -> Iterator[Group]:
    group = Group(folder, settings)
    group.settings = {**settings, "namesrvAddr": group.name_server()}
    try:
        group.start()
        yield group
    finally:
        group.stop()


def admit_sender(group: Group, ca: Authority) -> list[object]:
    """Checks that the group is secured, creates the user, and returns the generator's options for it."""
    leader = group.await_leader()
    security = group.status(leader)["security"]
    if [security[key] for key in ("authMode", "tlsServerMode", "raftTlsMode")] != ["enforce", "enforcing", "enforcing"]:
        raise e2e.Broken(f"the group is not secured: {security}")
    address = group.all_nodes[leader]["address"]
    remoting.create_user(address, *USER, {f"Topic:{TOPIC}": "Pub"}, credentials=group.credentials, tls=group.tls)
    credentials = group.folder / "sender.json"
    credentials.write_text(json.dumps({"accessKey": USER[0], "secretKey": USER[1]}))
    return ["--credentials-file", credentials, "--tls-ca-file", ca.cert]


def sample(is_secured: bool, options: argparse.Namespace) -> Sample:
    with e2e.temporary_folder() as folder:
        ca = Authority(folder / "certificates")
        with running(folder, secured_settings(ca) if is_secured else {}) as group:
            address = group.all_nodes[group.await_leader()]["address"]
            remoting.create_topic(address, TOPIC, measure.QUEUES, credentials=group.credentials, tls=group.tls)
            e2e.await_that(
                "the route", e2e.START_TIMEOUT, lambda: remoting.master(group.name_server(), TOPIC, tls=group.tls)
            )
            sign_in = admit_sender(group, ca) if is_secured else []
            time.sleep(options.rest)
            memory = max(e2e.memory_bytes(pid) for pid in group.pids()) / MIB
            load = ["-c", CONNECTIONS, "--size", SIZE, "-s", options.seconds, "--warmup", options.warmup]
            report = measure.bench(group, "produce", TOPIC, options.seconds, *load, *sign_in)
    costs = [1e6 * process["cpuSeconds"] / report["messages"] for process in report["processes"]]
    print(
        f"{'secured' if is_secured else 'open':8}{report['messagesPerSecond']:8.0f} messages/s,"
        f" {memory:.1f} MiB at rest; CPU a message: generator {costs[0]:.1f} us, brokers {sum(costs[1:]):.1f} us"
    )
    return Sample(report["messagesPerSecond"], report["failed"], memory)


def run(checks: e2e.Checks) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=int, default=8, help="measured time of each run")
    parser.add_argument("--warmup", type=int, default=measure.WARM_UP, help="seconds of load before that")
    parser.add_argument("--rest", type=float, default=5, help="idle seconds before memory is read")
    options = parser.parse_args()
    ratios, added, failed = [], [], 0
    for number in range(options.rounds):
        order = (True, False) if number % 2 else (False, True)
        samples = {is_secured: sample(is_secured, options) for is_secured in order}
        plain, secured = samples[False], samples[True]
        ratios.append(secured.rate / plain.rate)
        added.append(secured.memory - plain.memory)
        failed += plain.failed + secured.failed
    ratio, memory = statistics.median(ratios), statistics.median(added)
    print(f"median: {ratio:.1%} of the open rate ({min(ratios):.1%} to {max(ratios):.1%}), {memory:+.1f} MiB at rest")
    checks.check(failed == 0, "no send fails", f"{failed} did")
    checks.speed(ratio >= RATIO_MIN, f"a secured group keeps {RATIO_MIN:.0%} of the send rate", f"{ratio:.1%}")
    checks.goal(ratio >= RATIO_GOAL, f"a secured group keeps {RATIO_GOAL:.0%} of the send rate", f"{ratio:.1%}")
    checks.speed(memory <= MEMORY_MAX, f"security adds at most {MEMORY_MAX} MiB at rest", f"{memory:.1f} MiB")


if __name__ == "__main__":
    e2e.main(run)
