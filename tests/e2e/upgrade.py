#!/usr/bin/env python3
"""upgrade.py OLD [ROUNDS]: rolls a group from the program OLD, of an earlier release, to this one.

Under load, one broker at a time: to the new release with the feature level held, back to the old one, and to the new
one again, which raises the level. Nothing acknowledged may be lost, and each sender's order must be kept. At the end a
broker of the old release returns to a group that has raised its level: it must stop with an explanation, and the others
must continue.

If OLD has the newest feature level already, nothing is held, and every roll back must work. OLD may have the
same version number, too.
"""

import os
import pathlib
import signal
import subprocess
import sys

import cluster as e2e
import configured as own
import pops
import remoting
import transactions

# The feature level to which this release raises a group.
NEW_LEVEL = 24
LOAD = {"rate": 400, "connections": 4, "in_flight": 1, "queues": 4}
# Number of messages between two steps.
MESSAGES = 200
STOP_TIMEOUT = 30
TRANSACTIONS = "tx"
POPPED = "popped"


class Mixed(own.Brokers):
    """Brokers of two releases."""

    def __init__(self, folder, old):
        super().__init__(folder, {"transactionCheckInterval": 1000, "transactionTimeOut": 1000})
        self.old = old
        # Nodes that run the old release. `is_held` keeps the new one from raising the level.
        self.are_old = set(self.all_nodes)
        self.old_level = None
        self.is_held = True

    def binary_of(self, name):
        return self.old if name in self.are_old else e2e.binary()

    def properties(self, name):
        text = super().properties(name)
        return text + ("" if name in self.are_old or not self.is_held else f"raftFeatureLevelMax={self.old_level}\n")

    def levels(self):
        """Returns the feature levels that the brokers of the new release report."""
        statuses = {name: self.status(name) for name in self.all_nodes if name not in self.are_old}
        return {status and status["featureLevel"] for status in statuses.values()}


def run(checks):
    old = pathlib.Path(sys.argv[1]).resolve()
    rounds = int(sys.argv[2]) if len(sys.argv) > 2 else 1
    with e2e.temporary_folder() as folder:
        group = Mixed(folder, str(old))
        try:
            group.start()
            group.old_level = group.status(group.await_leader())["featureLevelMax"]
            if group.old_level == NEW_LEVEL:
                under_load(checks, group, rolls_at_one_level, rounds)
            else:
                under_load(checks, group, rolls, rounds)
                left_behind(checks, group)
        finally:
            group.stop()


def under_load(checks, group, all_rolls, rounds):
    """Runs all rolls under one continuous load."""
    remoting.create_topic(group.nodes()[group.await_leader()]["address"], TRANSACTIONS, 2)
    load = e2e.Load(group, "rolled", **LOAD)
    prober = remoting.Prober(group.addresses(), "probed")
    with e2e.loads(load):
        prober.start()
        # Otherwise the first broker may stop while the load still creates its topic.
        e2e.await_that("the first messages", 60, load.acknowledged)
        all_rolls(checks, group, load, rounds)
        check_transaction(checks, group)
        check_pop(checks, group)
        prober.stop()
        report = load.finish()
    checks.check(not group.deaths, "no broker has ended by itself", group.deaths)
    group.await_all_equal()
    e2e.check_topic(checks, group, load.topic, load.queues, load.acks(), True)
    print(e2e.gap_line("longest pause of a sender", [max(b - a for a, b in zip(prober.times, prober.times[1:]))]))
    print(f"{report['messages']} sent, failures {report['failures']}")
    checks.check(not prober.failed, "no send fails at all replicas", e2e.summary(prober.failed))


def rolls(checks, group, load, rounds):
    """Rolls forward and back while the level is held, then forward to the new level."""
    for number in range(rounds):
        roll(group, load, set())
        checks.check(group.levels() == {group.old_level}, f"roll {number + 1}: all are new, the level is held", group.levels())
        roll(group, load, set(group.all_nodes))
        checks.check(True, f"roll {number + 1}: all are of the old release again")
    group.is_held = False
    some = list(group.all_nodes)
    roll(group, load, set(some[2:]))
    checks.check(
        group.levels() == {group.old_level}, "while one member is of the old release the level stays", group.levels()
    )
    roll(group, load, set())
    e2e.await_that("the level to be raised", 30, lambda: group.levels() == {NEW_LEVEL})
    checks.check(True, f"the last of the old release has gone: the level is {NEW_LEVEL}")


def rolls_at_one_level(checks, group, load, rounds):
    """Rolls forward and back between two programs of the same level, and ends with the new one."""
    group.is_held = False
    for number, are_old in enumerate([set(), set(group.all_nodes)] * rounds + [set()]):
        roll(group, load, are_old)
        program = group.old if are_old else e2e.binary()
        version = subprocess.check_output([program, "--version"], text=True).split()[1]
        found = {(status["version"], status["featureLevel"]) for status in map(group.status, group.all_nodes)}
        # The version number may not tell the programs apart.
        running = {os.readlink(f"/proc/{node['pid']}/exe") for node in group.nodes().values()}
        checks.check(
            found == {(version, NEW_LEVEL)} and running == {program},
            f"roll {number + 1}: all run the {'old' if are_old else 'new'} program, {version}",
            (found, running),
        )


def roll(group, load, are_old):
    """Brings every node to its release: followers first; the leader hands over before it stops."""
    leader = group.await_leader()
    for name in sorted(group.all_nodes, key=lambda name: name == leader):
        if (name in group.are_old) == (name in are_old):
            continue
        group.end([name], signal.SIGTERM)
        group.are_old = group.are_old - {name} | ({name} & are_old)
        group.restart(name)
        group.await_ready()
        group.await_caught_up(name)
        seen = load.acknowledged()
        e2e.await_that("messages", 60, lambda: load.acknowledged() > seen + MESSAGES)


def check_transaction(checks, group):
    """Checks that a transaction works at the new level."""
    leader = group.await_leader()
    producer = transactions.Producer(group.nodes()[leader]["address"])
    place = producer.send_half(7, TRANSACTIONS)
    header = producer.call(
        transactions.END_TRANSACTION, producer.end_fields(place, 7, transactions.COMMIT)
    )
    producer.close()
    found = transactions.keys_at(group, leader, TRANSACTIONS, 2)
    checks.check(header["code"] == 0 and found == [7], "a transaction is committed", (header, found))


def check_pop(checks, group):
    """Checks that a pop works at the new level."""
    address = group.nodes()[group.await_leader()]["address"]
    remoting.create_topic(address, POPPED, 1)
    client = remoting.Client([address])
    pops.send(client, POPPED, 3)
    found = pops.pop(client, POPPED)
    acked = [(message.key, pops.ack(client, message)) for message in found]
    checks.check(acked == [(3, 0)], "a message is popped and acknowledged", acked)


def left_behind(checks, group):
    """Returns one broker to the old release after the level was raised."""
    leader = group.await_leader()
    name = next(name for name in group.all_nodes if name != leader)
    group.end([name], signal.SIGTERM)
    group.are_old = {name}
    log = group.folder / f"{name}.log"
    before = log.stat().st_size
    group.restart(name)
    process = group.processes[name]
    try:
        process.wait(STOP_TIMEOUT)
    except subprocess.TimeoutExpired:
        pass
    text = log.read_bytes()[before:].decode(errors="replace")
    told = [line for line in text.splitlines() if "unknown" in line or "feature level" in line]
    checks.check(
        process.poll() not in (None, 0) and told,
        f"{name} of the old release stops: {told[0].strip()[-120:] if told else ''}",
        text[-1500:],
    )
    group.processes.pop(name)
    client = remoting.Client([group.nodes()[leader]["address"]])
    sent = client.send("after", 0, f"{1:032X}")
    checks.check(sent[1] == 0, "the others go on without it", sent)
    group.are_old = set()
    group.restart(name)
    group.await_caught_up(name)
    checks.check(group.levels() == {NEW_LEVEL}, f"{name} of the new release is back", group.levels())


if __name__ == "__main__":
    e2e.main(run)
