#!/usr/bin/env python3
"""alerts.py [--faster N] [CAUSE...]: every alert about brokers fires when its cause occurs.

Runs three brokers on small disks, a real Prometheus, and the rules of the chart with all times divided by N, 20 by
default. With 1 the times are the real ones, which takes an hour and a half. The causes are real too: killed and paused
brokers, full disks, damaged logs, consumers that stop. For each alert it prints the cause, how long after it the alert
fired, and how long the cause must last under the unchanged rules. When a cause ends, so must its alerts.
kube/watched.py covers the alerts about the operator. Needs root, to mount the disks.
"""

import argparse
import contextlib
import signal
import time

import cluster as e2e
import configured as own
import disks
import log_files
import prometheus as monitoring
import remoting
from certificates import Authority
from tracing import Shop

DISK_MIB = 256
# A file on each disk that does not belong to the broker; deleting it frees space.
BALLAST = "ballast"
BALLAST_MIB = 120
SETTINGS = {
    "mappedFileSizeCommitLog": 8 << 20,
    # Otherwise a broker with a full disk deletes consumed messages.
    "cleanFileForciblyEnable": "false",
    "fileReservedTime": 240,
}

TOPIC, GROUP = "orders", "billing"
UPDATE_CONFIG, DECIDE_TRANSACTION = 25, 21125
SEND_BACK = 36

# How much longer than its rule says an alert may take, for brokers to notice and Prometheus to scrape on a busy
# machine. Unit: seconds.
PATIENCE = 60
# Bytes that fill a disk from the point where the alert may fire, and how long filling must take under the unchanged
# rules for the alert to fire first. Unit of the latter: seconds.
FILL_BYTES, FILL_TIME = 70 << 20, 2 * 900
MESSAGE, QUEUES = 16 << 10, 4
# Time between two kills of a leader under the unchanged rules, and the maximum number of kills; then how long
# Prometheus takes to see a change. Unit of times: seconds.
KILL_PAUSE, KILLS_MAX, SCRAPED = 60, 20, 1.5
# At startup a broker reads its log from the newest checkpoint on, and there is one checkpoint per segment. Damage must
# be older than that.
SEGMENTS = 4


class Trial:
    """The brokers, the Prometheus that watches them, and how much faster its rules are."""

    def __init__(self, group, prometheus, faster):
        self.group = group
        self.prometheus = prometheus
        self.faster = faster

    def leader(self):
        """Returns the leader."""
        return self.group.nodes()[self.group.await_leader()]

    def followers(self):
        """Returns the names of the followers."""
        leader = self.group.await_leader()
        return [name for name in self.group.all_nodes if name != leader]

    def start(self, *names):
        """Starts nodes that have ended, and waits until all are ready."""
        for name in names:
            self.group.restart(name)
        self.group.await_ready()


# Each cause is a context manager that yields the moment at which it began, and ends the cause on exit.


@contextlib.contextmanager
def stopped_consumers(trial):
    """a group consumes no more"""
    consume_all(trial)
    remoting.Client([trial.leader()["address"]]).send(TOPIC, 0, f"{time.time_ns():032X}")
    yield time.monotonic()
    consume_all(trial)


def consume_all(trial):
    """Lets the group consume everything."""
    address = trial.leader()["address"]
    _, end = remoting.queue_bounds(address, TOPIC, 0)
    remoting.commit_offset(address, GROUP, TOPIC, 0, end)


@contextlib.contextmanager
def given_up(trial):
    """a group gives a message up"""
    address = trial.leader()["address"]
    # An increase shows only in a series that Prometheus has scraped before.
    seen = f'broker_group:raftmq_group_dead_letters:max{{group="{GROUP}"}}'
    e2e.await_that("the group to be scraped", PATIENCE, lambda: trial.prometheus.query(seen))
    connection = remoting.Connection(address)
    code, body = remoting.pull(connection, TOPIC, 0, 0)
    connection.close()
    if code != remoting.SUCCESS:
        raise e2e.Broken(f"pull: answer {code}")
    fields = {"offset": int.from_bytes(body[28:36], "big"), "group": GROUP, "delayLevel": -1, "originTopic": TOPIC}
    remoting.ask(address, SEND_BACK, fields)
    yield time.monotonic()


@contextlib.contextmanager
def different_tags(trial):
    """two members of a group subscribe to different tags"""
    with Shop(trial.group) as one, Shop(trial.group) as other:
        one.group(TOPIC)
        one.join(TOPIC, "paid", "one@1")
        other.join(TOPIC, "new", "other@1")
        yield time.monotonic()


@contextlib.contextmanager
def one_killed(trial):
    """a follower is killed"""
    name = trial.followers()[0]
    trial.group.kill(name)
    yield time.monotonic()
    trial.start(name)


@contextlib.contextmanager
def paused_followers(trial):
    """both followers hang (SIGSTOP)"""
    names = trial.followers()
    trial.group.signal(names, signal.SIGSTOP)
    try:
        yield time.monotonic()
    finally:
        trial.group.signal(names, signal.SIGCONT)
    trial.group.await_ready()


@contextlib.contextmanager
def two_killed(trial):
    """the leader and a follower are killed"""
    names = [trial.group.await_leader(), trial.followers()[0]]
    trial.group.kill(*names)
    yield time.monotonic()
    trial.start(*names)


@contextlib.contextmanager
def killed_again_and_again(trial):
    """one leader after the other is killed"""
    first = time.monotonic()
    for _ in range(KILLS_MAX):
        begin = time.monotonic()
        name = trial.group.await_leader()
        trial.group.kill(name)
        trial.group.await_leader(besides=[name])
        trial.start(name)
        # Prometheus must scrape the new leader before that one is killed too.
        time.sleep(max(SCRAPED, begin + KILL_PAUSE / trial.faster - time.monotonic()))
        if "RaftmqManyElections" in trial.prometheus.firing():
            break
    yield first


@contextlib.contextmanager
def lost_end(trial):
    """a disk loses synced data, and the broker that has it is away"""
    group = trial.group
    leader = group.await_leader()
    loser, behind = trial.followers()
    group.end([behind], signal.SIGTERM)
    remoting.Client([group.nodes()[leader]["address"]]).send(TOPIC, 0, f"{time.time_ns():032X}")
    group.await_caught_up(loser)
    # The synced length of the log is recorded ten times a second.
    time.sleep(0.5)
    group.kill(leader, loser)
    logs = {name: log_files.Log(group.all_nodes[name]["dataDir"]) for name in (loser, behind)}
    entries = logs[loser].entries()
    for base, at, entry in entries[len(logs[behind].entries()) :]:
        logs[loser].write(base, at, bytes(len(entry)))
    group.restart(loser)
    group.restart(behind)
    yield time.monotonic()
    trial.start(leader)


@contextlib.contextmanager
def filled_disks(trial):
    """producers fill the disks of all brokers, and nobody consumes"""
    rate = max(1, round(FILL_BYTES * trial.faster / FILL_TIME / MESSAGE / 2))

    def keep(topic):
        remoting.create_topic(trial.leader()["address"], topic, QUEUES, attributes="+retention.time=forever")

    # A backlog is refused before the disk is full. Messages within a retention.time are no backlog, and fill the rest.
    keep("kept")
    loads = [e2e.Load(trial.group, topic, rate=rate, queues=QUEUES, size=MESSAGE) for topic in ("unread", "kept")]
    with e2e.loads(*loads):
        yield time.monotonic()
    # This ends the backlog without freeing segments, with which a full follower could make room later.
    keep("unread")
    for name in trial.group.all_nodes:
        (disks.of(trial.group, name) / BALLAST).unlink()


@contextlib.contextmanager
def full_follower(trial):
    """somebody else fills the disk of a follower, under load"""
    name = trial.followers()[0]
    disks.fill(disks.of(trial.group, name))
    begin = time.monotonic()
    # The messages are large, to use up the broker's reserved space first.
    load = e2e.Load(trial.group, "one_full", rate=400, connections=2, size=8 << 10)
    with e2e.loads(load):
        lag = "max(raftmq_raft_peer_lag_entries)"
        e2e.await_that("the follower to be behind", PATIENCE, lambda: (trial.prometheus.value(lag) or 0) > 1500)
    yield begin
    (disks.of(trial.group, name) / disks.FILLER).unlink()
    trial.group.await_caught_up(name)


@contextlib.contextmanager
def damaged_everywhere(trial):
    """all brokers have damage at the same place"""
    group = trial.group
    with e2e.loads(e2e.Load(group, "old", rate=400, size=MESSAGE)):
        oldest = log_files.Log(group.all_nodes[group.await_leader()]["dataDir"])
        e2e.await_that("sealed segments", PATIENCE, lambda: len(oldest.segments()) > SEGMENTS)
    name = trial.followers()[0]
    logs = {name: log_files.Log(node["dataDir"]) for name, node in group.all_nodes.items()}
    group.end([name], signal.SIGTERM)
    base, at, entry = logs[name].entries()[3]
    for log in logs.values():
        log.flip(base, at + len(entry) // 2)
    # The scrub begins soon after startup.
    group.restart(name)
    yield time.monotonic()
    # Flipping the bit back gives the leader an intact copy, from which the others can be repaired.
    logs[group.await_leader()].flip(base, at + len(entry) // 2)
    e2e.await_that("the log to be mended", PATIENCE, lambda: not group.metric(name, "raftmq_log_damaged_places"))


@contextlib.contextmanager
def failed_renewal(trial):
    """a certificate is near its end, and its replacement is damaged"""
    group, name = trial.group, trial.followers()[0]
    ca = Authority(group.folder / "tls")
    pair = ca.issue("server", days=0.1)
    group.settings = {**group.settings, "tls.server.certPath": pair.cert, "tls.server.keyPath": pair.key}
    group.end([name], signal.SIGTERM)
    trial.start(name)
    pair.cert.write_text("damaged")
    yield time.monotonic()
    ca.issue("server")


@contextlib.contextmanager
def abandoned_transaction(trial):
    """a producer leaves a transaction open"""
    address = trial.leader()["address"]
    remoting.ask(address, UPDATE_CONFIG, body=b"transactionCheckMax=1\ntransactionCheckInterval=1000")
    half = remoting.send_fields(TOPIC, "TRAN_MSG\1true\2PGROUP\1shop\2", sysFlag=4)
    sent, _ = remoting.ask(address, remoting.SEND_MESSAGE, half, b"half")
    yield time.monotonic()
    _, offset = remoting.read_id(sent["extFields"]["msgId"])
    remoting.ask(address, DECIDE_TRANSACTION, {"topic": TOPIC, "offset": offset, "decision": "rollback"})


# The causes and the alerts they fire. An alert that another cause also fires is tested after that one has ended.
CAUSES = [
    (given_up, ["RaftmqDeadLetters"]),
    (abandoned_transaction, ["RaftmqTransactionsHang"]),
    (different_tags, ["RaftmqSubscriptionsDiffer"]),
    (failed_renewal, ["RaftmqCertificateExpiring", "RaftmqCertificateReloadFailing"]),
    (one_killed, ["RaftmqMemberLost"]),
    (paused_followers, ["RaftmqNoQuorum"]),
    (two_killed, ["RaftmqNoLeader"]),
    (lost_end, ["RaftmqVoteWithheld"]),
    (killed_again_and_again, ["RaftmqManyElections"]),
    (stopped_consumers, ["RaftmqConsumerLagGrowing"]),
    (
        filled_disks,
        ["RaftmqUnreadAtRisk", "RaftmqDiskFilling", "RaftmqTopicRefused", "RaftmqDiskFull", "RaftmqRequestsRefused"],
    ),
    (full_follower, ["RaftmqUnderReplicated"]),
    (damaged_everywhere, ["RaftmqRepairFailed"]),
]


def run(checks):
    given = arguments()
    causes = [cause for cause in CAUSES if not given.causes or cause[0].__name__ in given.causes]
    with own.running_brokers(SETTINGS, on_small_disks) as group:
        address = group.nodes()[group.await_leader()]["address"]
        remoting.create_topic(address, TOPIC, 1)
        remoting.create_group(address, GROUP)
        remoting.Client([address]).send(TOPIC, 0, f"{0:032X}")
        targets = [node["httpAddress"] for node in group.all_nodes.values()]
        labels = {"raftmq_cluster": "tested", "broker": "a"}
        scrape = {"job_name": "raftmq", "static_configs": [{"targets": targets, "labels": labels}]}
        with monitoring.running(group.folder, [scrape], {"brokers.yaml": given.faster}) as prometheus:
            trial = Trial(group, prometheus, given.faster)
            rows = []
            try:
                for cause, alerts in causes:
                    rows += judge(checks, trial, cause, alerts)
            finally:
                print_table(rows, given.faster)


def arguments():
    """Parses the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--faster", type=float, default=20, help="how many times shorter the times in the rules are")
    names = [cause.__name__ for cause, _ in CAUSES]
    parser.add_argument("causes", nargs="*", metavar="CAUSE", help=f"only these: {', '.join(names)}")
    given = parser.parse_args()
    if unknown := set(given.causes) - set(names):
        parser.error(f"no such cause: {', '.join(unknown)}")
    return given


@contextlib.contextmanager
def on_small_disks(group):
    """Gives each broker its own disk, half of it occupied by other data."""
    folders = [disks.of(group, name) for name in group.all_nodes]
    with disks.small_disks(folders, DISK_MIB, "tmpfs"):
        for folder in folders:
            (folder / BALLAST).write_bytes(bytes(BALLAST_MIB << 20))
        yield


def judge(checks, trial, cause, alerts):
    """Triggers a cause, waits for its alerts to fire and then to end with it; returns (alert, cause, seconds) for
    each."""
    prometheus, rows = trial.prometheus, []
    longest = max(seconds_of(patience) for patience in monitoring.patience().values())
    wait = PATIENCE + 2 * longest / trial.faster
    e2e.await_that(f"{alerts} not to fire before", wait, lambda: not prometheus.firing() & set(alerts))
    with cause(trial) as begin:
        for alert in alerts:
            try:
                took = prometheus.await_firing(alert, wait, begin)
            except e2e.Broken as error:
                # Leave the context in any case, to end the cause.
                checks.check(False, f"{alert} fires: {cause.__doc__}", error)
                continue
            checks.check(True, f"{alert} fires: {cause.__doc__}, {took:.1f} s before")
            rows.append((alert, cause.__doc__, took))
    try:
        e2e.await_that(f"{alerts} to end", wait, lambda: not prometheus.firing() & set(alerts))
        checks.check(True, f"{' and '.join(alerts)}: no more when the cause is gone")
    except e2e.Broken as error:
        checks.check(False, f"{' and '.join(alerts)}: no more when the cause is gone", error)
    return rows


def seconds_of(text):
    """Converts a duration such as 15m to seconds."""
    return int(text[:-1]) * monitoring.MILLISECONDS[text[-1]] / 1000


def print_table(rows, faster):
    """Prints how long each alert took."""
    patience = monitoring.patience()
    print(f"\nwith times in the rules {faster:g} times shorter:")
    print("| Alert | Cause | Fired after | The cause has to last, by the rules |\n|---|---|---|---|")
    for alert, cause, took in rows:
        print(f"| {alert} | {cause} | {took:.1f} s | {patience[alert]} |")


if __name__ == "__main__":
    e2e.main(run)
