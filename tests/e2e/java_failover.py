#!/usr/bin/env python3
"""java_failover.py [ROUNDS] [OPTION...]: the write gap of a stock Java client.

A DefaultMQProducer with default settings sends one message after another while leaders get kill -9 and come back.
Prints the longest time without an acknowledgement for every kill, and how many sends failed after the client's own
retries. Then every acknowledged message must be at its offset on every replica. `--dledger` does the same with three
RocketMQ brokers in DLedger mode, but does not compare replicas.

With `raftmq local` the messages have a DEDUP_KEY and must be stored once, and a push consumer must get them all.

The client asks its name server for the leader's address every 30 s, and not when a connection is refused. So without a
port keeper the gap mostly depends on when within these 30 s the leader died; kills happen at random moments spread over
that time. With `--through-followers` brokers have sendThroughFollowers=true instead of a keeper. In this mode a topic
has queues under three broker names, so the client first sends in order, in transactions, and looks up messages by id.
"""

import argparse
import collections
import pathlib
import random
import re
import statistics
import time

import cluster as e2e
import java
import remoting

# Minimum time for which the restarted cluster works before the next leader dies. Unit: seconds.
CALM = 2

# How often the client asks for the route of a topic. Source: pollNameServerInterval. Unit: seconds.
ROUTE_POLL = 30

# Timeout for the client to recover: a few of its polling intervals. Unit: seconds.
RESUME_TIMEOUT = 4 * ROUTE_POLL

# Limit of the gap with sendThroughFollowers: covers an election on a busy machine, but not the polling interval. Unit:
# seconds.
THROUGH_FOLLOWERS_GAP = ROUTE_POLL / 3

# Goal for the median gap with a port keeper. Unit: seconds.
KEEPER_GAP = 0.5

TOPIC = "java_failover"

# Scenarios of `compat.Compat` that depend on the broker names, and the timeout for the check of a transaction. Unit:
# seconds.
SCENARIOS = ["ordered-send", "push-orderly", "transaction", "transaction-check", "view-message"]
SCENARIOS_TIMEOUT = 300

# Number of acknowledged sends that ends a round: the client has found the new leader.
RESUME_SENDS = 20

# Duration of the load, far beyond the end of the script, in case nothing stops it. Unit: seconds.
LOAD_SECONDS = 6 * 3600

BODY_BYTES = 128

# Maximum length of a printed failure reason; the numbers in it differ from send to send.
REASON_CHARS = 100

# Queues of a topic that is created by the first send. Source: defaultTopicQueueNums of the client.
QUEUES = 4

# An acknowledged send: when it began and ended, (message id, queue id, queue offset), and the number in its body.
Ack = collections.namedtuple("Ack", "begin end place number")


class JavaLoad:
    """LoadProducer in the background; its results are read from its output file. `rate` is in messages per second;
    without it, each message is sent as soon as the one before is answered."""

    def __init__(self, folder, name_server, topic, *rate, client="client55", keyed=False):
        self.topic = topic
        self.path = folder / f"{topic}.sends"
        self.path.touch()
        self.acks = []
        self.failures = []
        self.file = open(self.path, encoding="utf-8")
        self.rest = ""
        arguments = [client, "compat.LoadProducer", name_server, topic, 1, LOAD_SECONDS, BODY_BYTES, self.path, *rate]
        environment = {"COMPAT_LOGS": str(folder), "COMPAT_JAVA_OPTS": f"-Dcompat.keyed={keyed}"}
        self.program = java.Program(folder, topic, [java.COMPAT / "run.sh", *arguments], environment)

    def read(self):
        """Reads new results; converts their times to seconds of the wall clock."""
        lines = (self.rest + self.file.read()).split("\n")
        self.rest = lines.pop()
        for line in lines:
            words = line.split(" ", 4)
            if words[0] == "FAIL":
                self.failures.append((int(words[3]) / 1e6, words[4]))
            else:
                number, queue, offset, begin, rest = words
                end, key = rest.split()
                place = key, int(queue), int(offset)
                self.acks.append(Ack(int(begin) / 1e6, int(end) / 1e6, place, int(number)))

    def sent_since(self, moment):
        """Returns how many acknowledged messages were sent after `moment`."""
        self.program.must_run()
        self.read()
        # The newest are at the end, and only a few are needed.
        return sum(1 for ack in self.acks[-RESUME_SENDS:] if ack.begin > moment)

    def gap(self, begin, end):
        """Returns the longest time without an acknowledgement that overlaps [begin, end]."""
        return e2e.longest_gap((ack.end for ack in self.acks), begin, end)

    def stop(self):
        """Stops the load and reads the remaining results."""
        self.program.stop()
        self.read()
        self.file.close()


def run(checks):
    parser = argparse.ArgumentParser(description="The write gap of a stock Java client.")
    parser.add_argument("rounds", nargs="?", type=int, default=5, help="leader kills of ours (default 5)")
    parser.add_argument(
        "--through-followers", type=int, default=0, metavar="ROUNDS", help="the same with sendThroughFollowers=true"
    )
    parser.add_argument("--dledger", type=int, default=0, metavar="ROUNDS", help="leader kills of Java DLedger")
    parser.add_argument(
        "--spread",
        type=float,
        default=ROUTE_POLL,
        metavar="SECONDS",
        help=f"a leader is killed at a random moment of this time after the last one's return (default {ROUTE_POLL})",
    )
    parser.add_argument("--client", default="client55", choices=["client55", "client49"], help="for ROUNDS")
    arguments = parser.parse_args()
    java.prepare()
    if arguments.rounds > 0:
        with e2e.running_cluster() as cluster:
            with_port_keepers(checks, cluster, arguments)
    if arguments.through_followers > 0:
        label = "RaftMQ, sendThroughFollowers"
        with e2e.running_cluster() as cluster:
            send_through_followers(cluster)
            run_scenarios(checks, label, cluster)
            gaps = kill_leaders(checks, label, cluster, load_of(cluster), arguments.through_followers, arguments.spread)
        checks.speed(max(gaps) < THROUGH_FOLLOWERS_GAP, f"{label}: a Java producer goes on at once", gaps)
    if arguments.dledger > 0:
        with e2e.temporary_folder() as folder:
            cluster = java.DLedgerCluster(folder)
            try:
                cluster.start()
                kill_leaders(checks, "RocketMQ DLedger", cluster, load_of(cluster), arguments.dledger, arguments.spread)
            finally:
                cluster.stop()


def load_of(cluster, *rate, **more):
    return JavaLoad(cluster.folder, cluster.name_server(), TOPIC, *rate, **more)


def with_port_keepers(checks, cluster, arguments):
    """The experiment of the README."""
    label, name_server = f"RaftMQ, {arguments.client}", cluster.name_server()
    remoting.create_topic(cluster.addresses()[0], TOPIC, QUEUES, attributes="+dedup.window=120")
    e2e.await_that("a route", RESUME_TIMEOUT, lambda: remoting.master(name_server, TOPIC))
    drain = [arguments.client, "compat.Drain", name_server, "CG_failover", TOPIC, 2**31 - 1, LOAD_SECONDS]
    consumer = java.program(cluster.folder, "consumer", *drain)
    try:
        load = load_of(cluster, 500, client=arguments.client, keyed=True)
        gaps = kill_leaders(checks, label, cluster, load, arguments.rounds, arguments.spread)
        ends = [remoting.queue_bounds(cluster.addresses()[0], TOPIC, queue)[1] for queue in range(QUEUES)]
        stored = [key for key, *_ in e2e.consume_all(cluster, TOPIC, QUEUES, cluster.addresses()[0])]
        checks.check(len(stored) == len(set(stored)), f"{label}: each of {len(stored)} messages is stored once")

        def has_all():
            address = cluster.addresses()[0]
            return [remoting.committed_offset(address, "CG_failover", TOPIC, queue) for queue in range(QUEUES)] == ends

        e2e.await_that("the push consumer to get everything", RESUME_TIMEOUT, has_all)
    finally:
        consumer.stop()
    checks.check(max(gaps) < THROUGH_FOLLOWERS_GAP, f"{label}: the producer waits for no route", gaps)
    checks.speed(statistics.median(gaps) < KEEPER_GAP, f"{label}: the median gap is below {KEEPER_GAP} s", gaps)
    checks.goal(not load.failures, f"{label}: no send fails", len(load.failures))


def send_through_followers(cluster):
    """Restarts each node with sendThroughFollowers=true for all topics, which `raftmq local` cannot set."""
    for name, node in cluster.nodes().items():
        with open(pathlib.Path(node["dataDir"]) / "broker.conf", "a", encoding="utf-8") as config:
            config.write("sendThroughFollowers=true\nsendThroughFollowersTopics=*\nlistenPortKeeper=off\n")
        cluster.kill(name)
        cluster.restart(name)
        cluster.await_caught_up(name)


def run_scenarios(checks, label, cluster):
    """Runs the scenarios of a Java client in which it matters which broker name it uses."""
    command = [java.COMPAT / "run.sh", "client55", "compat.Compat", cluster.name_server(), *SCENARIOS]
    options = f"-Dcompat.parallel={len(SCENARIOS)} -Dcompat.names={len(cluster.nodes())}"
    environment = {"COMPAT_LOGS": str(cluster.folder), "COMPAT_JAVA_OPTS": options}
    program = java.Program(cluster.folder, "scenarios", command, environment)
    try:
        program.await_end(SCENARIOS_TIMEOUT)
    finally:
        program.stop()
    results = re.findall(r"^(PASS|FAIL) (.*)$", program.text(), re.MULTILINE)
    for result, text in results:
        checks.check(result == "PASS", f"{label}: {text}", "see above")
    checks.check(len(results) == len(SCENARIOS), f"{label}: all scenarios ran", program.text()[-2000:])


def out_of_order(acks):
    """Returns the messages that come before an earlier sent one of the same queue."""
    newest, swapped = {}, []
    for ack in sorted(acks, key=lambda ack: ack.begin):
        key, queue_id, offset = ack.place
        if offset <= newest.get(queue_id, -1):
            swapped.append(key)
        newest[queue_id] = max(offset, newest.get(queue_id, -1))
    return swapped


def kill_leaders(checks, label, cluster, load, rounds, spread):
    """Runs all rounds against one cluster; returns the gap of each."""
    gaps, failed = [], []
    try:
        e2e.await_that("the Java producer to begin", RESUME_TIMEOUT, lambda: load.sent_since(0) >= RESUME_SENDS)
        for number in range(rounds):
            time.sleep(CALM + random.uniform(0, spread))
            kill_leader(load, cluster, f"{label}, round {number + 1}", gaps, failed)
    finally:
        load.stop()
    print(e2e.gap_line(f"{label}: write gap of a default Java producer", gaps))
    print(f"{label}: {len(load.acks)} sends acknowledged, {len(load.failures)} failed after the client's retries")
    print_reasons(load.failures)
    checks.check(len(gaps) == rounds, f"{label}: a Java producer went on after each of {rounds} leader kills")
    if isinstance(cluster, e2e.Cluster):
        swapped = out_of_order(load.acks)
        checks.check(not swapped, f"{label}: each queue has the messages in the order of their sends", swapped[:3])
        cluster.await_all_equal()
        e2e.check_topic(checks, cluster, load.topic, QUEUES, [ack.place for ack in load.acks], False)
    return gaps


def print_reasons(failures):
    """Prints how many sends failed for each reason."""
    reasons = e2e.summary(re.sub(r"\d+", "N", reason)[:REASON_CHARS] for _, reason in failures)
    for reason, count in sorted(reasons.items(), key=lambda item: -item[1]):
        print(f"  {count} x {reason}")


def kill_leader(load, cluster, label, gaps, failed):
    """Runs one round; adds its gap and the number of its failed sends."""
    leader = cluster.await_leader()
    failed_before = len(load.failures)
    begin = time.time()
    cluster.kill(leader)
    new = cluster.await_leader(besides=(leader,))
    elected = time.time()
    e2e.await_that("the Java producer to go on", RESUME_TIMEOUT, lambda: load.sent_since(begin) >= RESUME_SENDS)
    end = time.time()
    cluster.restart(leader)
    cluster.await_caught_up(leader)
    load.read()
    gaps.append(load.gap(begin, end))
    failed.append(len(load.failures) - failed_before)
    print(
        f"{label}: {leader} killed, {new} leads after {elected - begin:.2f} s, "
        f"gap {1000 * gaps[-1]:.0f} ms, {failed[-1]} sends failed"
    )


if __name__ == "__main__":
    e2e.main(run)
