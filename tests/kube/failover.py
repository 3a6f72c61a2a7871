#!/usr/bin/env python3
"""failover.py [--rounds N] [--kinds KIND,...] [--java] [--calm S] [--busy N]: ends leaders in every possible way.

Kinds: delete (the pod is deleted), kill (its process gets SIGKILL, which ends the container), stop (SIGSTOP for a
while; the old leader returns). Only when named: container (on the node: the runtime kills the broker's container),
power (its machine falls silent and does not even refuse connections).
With --busy that many busy loops run at the same time.

Meanwhile a producer and a consumer run: with --java stock Java clients with default settings, otherwise a small client
that knows only the Service of the leader. Checked: nothing acknowledged is lost; never two addresses are published; a
live one is published within 50 ms of a death, and the leader's within 50 ms of its term being known (except in rare
cases on a busy machine); no send is refused, even if it began before the death was noticed. Printed: all times, how late
messages reached the Java consumer, and the memory of the port keepers.
"""

import argparse
import contextlib
import signal
import subprocess
import time

import busy
import java_clients
import mq
import operators
import traffic as loads
from mq import e2e
from timeline import MOVE_MAX, Leads, Published, Timeline, Verdict

NAMESPACE = "failover"

# The container that keeps the client port of the leader's Service open.
KEEPER = "port-keeper"

# How long a stopped leader is paused: long enough for another one to be elected. Unit: seconds.
STANDSTILL = 2.0

# Pause before a leader ends. kube-proxy updates its rules at most once a second, so an earlier change would affect the
# measurement. Unit: seconds.
CALM = 2.0

# Everything shares two cores, which causes delays: a small share of the address changes (or one, if there are few) may
# take longer than MOVE_MAX, but none as long as MOVE_WORST. Unit: seconds.
LATE_SHARE = 0.01
MOVE_WORST = 0.2

# Within this time nothing can have noticed a death. The port keeper of the pod accepts connections then; a pod that is
# gone at once has none. Unit: seconds.
UNNOTICED = 0.05

# Memory goal of a port keeper that has relayed connections. Unit: bytes.
KEEPER_MEANT = 32 << 20

# Goal for a stock producer's longest time without an acknowledgement. Unit: seconds.
GAP_MEANT = 1.5

# How late a message may reach a stock push consumer, which pauses for a second after a pull has failed. Unit: seconds.
DELAY_MEANT = 1.5

# How long a stock client waits for an answer that never comes. Unit: seconds.
CLIENT_TIMEOUT = 3.0

# Share of the rounds in which the Java client may overlook the end of a connection and wait for its timeout: it fails
# the requests of a connection only if none of its threads has opened a new one first. Measured: 4 in 220.
OVERLOOKED_SHARE = 0.05

# Drops all packets to and from an address. Those from it are dropped before they get the address of a Service as their
# source.
DARK = """
table ip raftmq_dark {{
  chain to_it {{ type filter hook postrouting priority 300; ip daddr {0} drop; }}
  chain from_it {{ type filter hook prerouting priority -300; ip saddr {0} drop; }}
}}
"""


class Rounds:
    """The measurements of the rounds of one kind. Unit of times: seconds."""

    def __init__(self, kind):
        self.kind = kind
        # When each leader ended.
        self.begins = []
        self.elected = []
        self.published = []
        self.gaps = []
        self.delays = []
        self.failures = []
        self.unnoticed = []

    def count(self, failures):
        """Sorts the sends that have failed since the first round. One that times out may end after its round."""
        for failure in failures:
            begin, end = failure.begin / 1e6, failure.end / 1e6
            if any(begin - UNNOTICED <= death <= end for death in self.begins):
                self.unnoticed.append(failure.reason)
            elif end >= self.begins[0]:
                self.failures.append(failure.reason)

    def print(self):
        """Prints the figures."""
        print(e2e.gap_line(f"{self.kind}: end of the old leader -> new leader known", self.elected))
        print(e2e.gap_line(f"{self.kind}: new leader known -> its address published", self.published))
        print(e2e.gap_line(f"{self.kind}: longest time without an acknowledgement", self.gaps))
        if self.delays:
            print(e2e.gap_line(f"{self.kind}: longest time from an acknowledgement to the consumer", self.delays))
        print(f"{self.kind}: {len(self.failures)} sends failed after all retries {e2e.summary(self.failures)}")
        print(f"{self.kind}: {len(self.unnoticed)} more that began within {1000 * UNNOTICED:.0f} ms {e2e.summary(self.unnoticed)}")


def run(checks):
    given = arguments()
    with operators.running():
        mq.delete_namespace(mq.api.Api(), NAMESPACE)
        cluster = mq.RaftCluster(NAMESPACE, "orders").make().await_ready()
        group = cluster.group()
        with Timeline(group) as timeline, loads.traffic(cluster, "failover", given.java) as traffic:
            if given.java:
                traffic.await_consumed(0)  # the consumer starts after the producer
            for kind in given.kinds.split(","):
                rounds = Rounds(kind)
                with busy.loops(given.busy):
                    for number in range(given.rounds):
                        one_round(rounds, group, timeline, traffic, given)
                        shown = f"{rounds.elected[-1]:.2f} s, published after {1000 * rounds.published[-1]:.0f} ms"
                        shown += f", gap {rounds.gaps[-1]:.2f} s"
                        if given.java:
                            shown += f", consumer {rounds.delays[-1]:.2f} s"
                        # The time of day leads to the logs.
                        at = time.strftime("%T", time.localtime(rounds.begins[-1]))
                        print(f"{kind} {number + 1} at {at}: new leader after {shown}", flush=True)
                time.sleep(CLIENT_TIMEOUT)  # until a send that gets no answer has failed
                rounds.count(traffic.failures())
                rounds.print()
                judge_sends(checks, rounds, given)
            judge_keepers(checks, group)
            traffic.check_nothing_lost(checks)
            judge_endpoint(checks, Verdict(timeline.sorted_events()), given.busy)
        mq.delete_namespace(cluster.client, NAMESPACE)


def arguments():
    """Parses the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--kinds", default="delete,kill,stop")
    parser.add_argument("--java", action="store_true")
    parser.add_argument("--calm", type=float, default=CALM, help="seconds before each end of a leader")
    parser.add_argument("--busy", type=int, default=0, help="loops that take processor time meanwhile")
    return parser.parse_args()


def one_round(rounds, group, timeline, traffic, given):
    """Ends a leader once and waits until the group has recovered."""
    group.await_caught_up()
    time.sleep(given.calm)
    term, address = timeline.await_switch(0)
    pod = group.pod_at(address)
    uid = group.pods()[pod]["metadata"]["uid"]
    traffic.await_acks(5, since=time.time())
    with dark(address) if rounds.kind == "power" else contextlib.nullcontext() as cut_at:
        ended_at = end_leader(rounds.kind, group, pod, address, timeline)
        begin = cut_at or ended_at
        term, address = timeline.await_switch(term)
        traffic.await_acks(5, since=time.time())
        if given.java:
            rounds.delays.append(traffic.await_consumed(begin))
    if rounds.kind == "delete":
        group.await_replaced(pod, uid)
    group.await_caught_up()
    traffic.await_acks(5, since=time.time())
    end = time.time()
    events = [event for event in timeline.sorted_events() if event.at >= begin]
    known = next(event.at for event in events if isinstance(event, Leads) and event.term >= term)
    shown = next(event.at for event in events if isinstance(event, Published) and address in event.addresses)
    rounds.elected.append(known - begin)
    rounds.published.append(max(0.0, shown - known))
    rounds.gaps.append(traffic.gap(begin, end))
    rounds.begins.append(begin)


@contextlib.contextmanager
def dark(address):
    """Drops all packets to and from this address, like a power failure of its machine. Yields the time just
    before, so that figures include the start of nft and are never too low."""
    at = time.time()
    subprocess.run(["nft", "-f", "-"], input=DARK.format(address), text=True, check=True)
    try:
        yield at
    finally:
        subprocess.run(["nft", "delete", "table", "ip", "raftmq_dark"], check=True)


def end_leader(kind, group, pod, address, timeline):
    """Ends a leader in one of the ways; returns when that was."""
    if kind == "power":
        # The end of the process cannot be observed.
        return group.signal(pod)
    process = mq.process_of(group.namespace, pod)
    timeline.follow_process(process, address)
    if kind == "delete":
        return group.delete_pod(pod)
    if kind == "container":
        return group.kill_container(pod)
    if kind == "stop":
        at = group.signal(pod, signal.SIGSTOP)
        time.sleep(STANDSTILL)
        group.signal(pod, signal.SIGCONT)
        return at
    return group.signal(pod)


def judge_sends(checks, rounds, given):
    """Checks that no send failed that should not, and how long the clients paused."""
    is_power = rounds.kind == "power"
    rare = int(OVERLOOKED_SHARE * given.rounds) + 1
    # A request in flight to a machine without power gets no answer, and a stock client has no time left for a retry.
    allowed = 0 if not given.java else given.rounds * java_clients.THREADS if is_power else rare
    # Only a port keeper covers the first moment.
    failed = rounds.failures + (rounds.unnoticed if rounds.kind in ("kill", "container", "power") else [])
    timeouts = [reason for reason in failed if "timeout" in reason.lower()]
    if given.calm >= CALM:
        shown = e2e.summary(failed)
        checks.check(len(failed) == len(timeouts), f"{rounds.kind}: no send was refused after its retries", shown)
        checks.check(len(timeouts) <= allowed, f"{rounds.kind}: at most {allowed} timed out", shown)
    gap = e2e.percentile(rounds.gaps, 0.99)
    # A paused leader is replaced only after a period of silence.
    limit = GAP_MEANT + {"stop": STANDSTILL, "power": CLIENT_TIMEOUT}.get(rounds.kind, 0)
    checks.check(gap < limit, f"{rounds.kind}: the producer paused for less than {limit} s", f"{gap:.2f} s")
    # A pull that waits at a silent broker ends only with the client's timeout.
    if rounds.delays and rounds.kind not in ("stop", "power"):
        late = [delay for delay in rounds.delays if delay >= DELAY_MEANT]
        name = f"{rounds.kind}: the consumer paused for less than {DELAY_MEANT} s, but for {rare} times at most"
        checks.check(len(late) <= rare, name, late)


def judge_keepers(checks, group):
    """Checks that the port keepers survive their brokers and use little memory."""
    peaks = []
    for pod in group.pods():
        process = mq.process_of(group.namespace, pod, KEEPER)
        peaks.append(e2e.memory_bytes(process, "VmHWM"))
    shown = f"{[f'{peak / (1 << 20):.1f} MiB' for peak in peaks]}"
    print(f"memory of the port keepers at most: {shown}")
    checks.check(max(peaks) <= KEEPER_MEANT, "port keepers stay small", shown)


def judge_endpoint(checks, verdict, busy_loops):
    """Checks the published addresses over the whole run. Beside busy loops, only the worst time is checked."""
    checks.check(not verdict.two, "never two addresses published", verdict.two[:3])
    for name, values in (
        ("death -> a living address published", verdict.dark),
        ("leader's term known -> its address published", verdict.unpublished),
    ):
        if not values:
            continue
        print(e2e.gap_line(name, values))
        late = sorted((value for value in values if value > MOVE_MAX), reverse=True)
        shown = f"{len(late)} of {len(values)} later: {[f'{1000 * value:.0f} ms' for value in late[:5]]}"
        if late:
            print(f"{name}: {shown}")
        if not busy_loops:
            is_rare = len(late) <= LATE_SHARE * len(values) + 1
            checks.check(is_rare, f"{name}: within {1000 * MOVE_MAX:.0f} ms but for rare cases", shown)
        checks.check(max(values) <= MOVE_WORST, f"{name}: always within {1000 * MOVE_WORST:.0f} ms", shown)
    print(f"stand-ins published: {verdict.stand_ins}")


if __name__ == "__main__":
    e2e.main(run)
