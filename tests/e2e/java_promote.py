#!/usr/bin/env python3
"""java_promote.py: stock Java clients while a master and its slaves go through every kind of role change and failure.

A producer and a push consumer 5.5.0 with default settings run all the time. First against a SYNC_MASTER with
inSyncReplicas=2: a slave joins with an empty disk, one is down, all hang; the master gets `kill -9` and comes back,
hands over to a slave, all three become voters, and one is the master again; it dies, a slave replaces it through its
configuration file, and it returns. Prints for each step how long the producer had no acknowledgement and how many sends
failed, and what the real `mqadmin` shows. No acknowledged message may be lost, and no send may fail in steps without a
killed or hanging broker.

Then an ASYNC_MASTER dies while its slaves are away. The lost messages must be those that `raftmq admin promote`
announced, and `raftmq log export` must find them in the files that the old master puts aside.
"""

import contextlib
import json
import re
import signal
import time

import cluster as e2e
import java
import java_failover
import java_master_slave
import master_slave
import promote
import remoting
import tools

TOPIC, QUEUES = master_slave.TOPIC, master_slave.QUEUES
GROUP = "java_readers"

# Enough to notice every interruption, and little to copy. Unit: messages per second.
RATE = 100
# Longer than a silent slave still counts as in sync. Unit: seconds.
ABSENCE = 4
# Time for slaves to store what they received from a master that has just died. Unit: seconds.
SETTLE = 1
# Approximate number of messages that only the master has when it dies.
MISSED = 200
# How long the consumer may lag behind at the end: a client may take 20 s until its next rebalance. Unit: seconds.
CONSUMED_TIMEOUT = 120

# A line printed by the consumer: queue id, queue offset, message id, time, and the number at the start of the body.
RECEIVED = re.compile(r"^(\d+) (\d+) [0-9A-F]+ \d+ (\d+) ", re.MULTILINE)


def run(checks):
    java.prepare()
    with e2e.temporary_folder() as folder:
        sync_master(checks, folder / "sync")
        async_master(checks, folder / "async")


class Producer(java_failover.JavaLoad):
    """A stock producer that reports the effect of each step."""

    def __init__(self, checks, trio):
        super().__init__(trio.folder, trio.namesrv, TOPIC, RATE)
        self.checks = checks
        self.await_more("to begin")

    def await_more(self, what, count=java_failover.RESUME_SENDS):
        """Waits until this many messages sent from now on are acknowledged."""
        self.read()
        begin, before = time.time(), len(self.acks)

        def is_enough():
            return self.sent_since(begin) > 0 and len(self.acks) >= before + count

        e2e.await_that(f"the Java producer {what}", java_failover.RESUME_TIMEOUT, is_enough)

    def step(self, what, work, may_fail=False):
        """Runs `work`, prints its effect on the producer, and returns the result of `work`."""
        self.read()
        begin, before = time.time(), len(self.failures)
        result = work()
        took = time.time() - begin
        self.await_more(f"to go on: {what}")
        failed = self.failures[before:]
        gap = self.gap(begin, time.time())
        print(f"{what}: {took:.1f} s, longest time without an acknowledgement {1000 * gap:.0f} ms, {len(failed)} sends failed")
        if may_fail:
            java_failover.print_reasons(failed)
        else:
            self.checks.check(not failed, f"{what}: no send fails", failed[:3])
        return result


class Consumer:
    """A stock push consumer."""

    def __init__(self, trio):
        arguments = [trio.namesrv, GROUP, TOPIC, 2**31 - 1, java_failover.LOAD_SECONDS]
        self.program = java.program(trio.folder, "consumer", "client55", "compat.Drain", *arguments)

    def check(self, checks, acks):
        """Waits until every acknowledged message has been consumed."""
        wanted = {(*ack.place[1:], ack.number) for ack in acks}
        until = time.monotonic() + CONSUMED_TIMEOUT
        while True:
            self.program.must_run()
            received = [tuple(map(int, found)) for found in RECEIVED.findall(self.program.text())]
            missing = wanted.difference(received)
            if not missing or time.monotonic() > until:
                break
            time.sleep(1)
        self.program.stop()
        twice = len(received) - len(set(received))
        print(f"the consumer got {len(received)} messages, {twice} of them again")
        text = f"all {len(wanted)} acknowledged messages came to the consumer"
        checks.check(wanted and not missing, text, f"{len(missing)} did not, {sorted(missing)[:3]}")


@contextlib.contextmanager
def running(folder, role, **values):
    """Yields a running name server, master and one slave that has caught up; the other slave is not running yet."""
    folder.mkdir()
    trio = master_slave.Pair(folder, slaves=2, role=role)
    try:
        for broker in promote.all_of(trio):
            broker.values.update(values)
        trio.name_server.start()
        trio.master.start()
        trio.master.await_role("LEADER")
        trio.slave.start()
        trio.slave.await_role("LEARNER")
        remoting.create_topic(trio.master.address, TOPIC, QUEUES)
        is_taken = lambda: master_slave.send(trio.master, 1)["code"] == remoting.SUCCESS
        e2e.await_that("the slave to be in sync", e2e.CATCH_UP_TIMEOUT, is_taken)
        yield trio
    finally:
        trio.stop()


def sync_master(checks, folder):
    """Runs the first part described at the top of this file."""
    with running(folder, "SYNC_MASTER", inSyncReplicas=2) as trio:
        master, first, second = promote.all_of(trio)
        consumer, producer = Consumer(trio), Producer(checks, trio)
        producer.step("a slave joins with an empty disk", lambda: join(second, master))
        shown(checks, trio, master, "a master and two slaves")
        producer.step("one of two slaves is gone for a while", lambda: leave(second))
        producer.step("all slaves hang for a while", lambda: hang(first, second), may_fail=True)
        producer.step("the master is killed and comes back", lambda: come_back(trio), may_fail=True)
        producer.step("a slave is promoted", lambda: hand_over(checks, trio, first))
        shown(checks, trio, first, "after a promotion")
        ids = ",".join(str(broker.status()["nodeId"]) for broker in promote.all_of(trio))
        producer.step("all three vote", lambda: admin("change-voters", "--address", first.http, ids))
        producer.step("one is the master again", lambda: hand_over(checks, trio, master))
        new = producer.step("a slave takes the place of the dead master by its file", lambda: by_file(trio), may_fail=True)
        producer.step("the old master returns", lambda: master_returns(checks, trio, new))
        shown(checks, trio, new, "in the end")
        producer.stop()
        print(f"SYNC_MASTER: {len(producer.acks)} messages acknowledged, {len(producer.failures)} sends failed")
        promote.has_all(checks, trio, [ack.place for ack in producer.acks])
        consumer.check(checks, producer.acks)


def admin(*arguments):
    """Runs `raftmq admin`, which must succeed."""
    ok, text = promote.admin(*arguments)
    if not ok:
        raise e2e.Broken(f"admin {' '.join(arguments)}: {text}")


def join(slave, master):
    """Starts a slave and waits until it has what its master had at that time."""
    slave.start()
    slave.await_role("LEARNER")
    slave.await_all_of(master)


def leave(slave):
    """Kills a slave and restarts it."""
    slave.kill()
    time.sleep(ABSENCE)
    slave.start()
    slave.await_role("LEARNER")


def hang(*slaves):
    """Pauses slaves until none counts as in sync."""
    for slave in slaves:
        slave.signal(signal.SIGSTOP)
    time.sleep(ABSENCE)
    for slave in slaves:
        slave.signal(signal.SIGCONT)


def come_back(trio):
    """Kills the master and restarts it."""
    trio.master.kill()
    trio.master.start()
    trio.master.await_role("LEADER")
    for slave in trio.slaves:
        slave.await_role("LEARNER")


def hand_over(checks, trio, broker):
    """Hands over from the current leader to another broker, which becomes the only voter."""
    admin("promote", "--yes", broker.http)
    promote.await_parts(checks, trio, broker, f"{broker.name} is the master")


def longest(slaves):
    """Returns the slave with the longest log."""
    end = lambda slave: slave.ha_status()["haClientRuntimeInfo"]["maxOffset"]
    return max(slaves, key=end)


def by_file(trio):
    """Promotes a slave in RocketMQ's way: the master is dead, and an operator edits the slave's file. Returns that
    slave."""
    trio.master.kill()
    time.sleep(SETTLE)
    slave = longest(trio.slaves)
    slave.kill()
    slave.start(brokerRole="SYNC_MASTER", brokerId=0)
    slave.await_role("LEADER")
    return slave


def master_returns(checks, trio, new):
    """Restarts the old master with its unchanged configuration file."""
    trio.master.start()
    promote.await_parts(checks, trio, new, "the old master is back")


def shown(checks, trio, master, when):
    """Checks what the real `mqadmin` shows about the three brokers."""
    name_server = trio.namesrv
    promote.await_parts(checks, trio, master, when)
    listed, status, *own = java.mqadmin(
        trio.folder,
        ["clusterList", "-n", name_server],
        ["haStatus", "-n", name_server, "-b", master.address],
        *(["brokerStatus", "-n", name_server, "-b", broker.address] for broker in promote.all_of(trio)),
    )
    rows = [java.Row(*row) for row in java.CLUSTER_LIST_ROW.findall(listed)]
    addresses = {int(row.broker_id): row.address for row in rows}
    is_listed = len(rows) == 3 and sorted(addresses) == [0, 1, 2] and addresses[0] == master.address
    checks.check(is_listed, f"{when}: mqadmin clusterList has BID 0, 1 and 2", listed)
    in_sync = java_master_slave.first_of(r"#InSyncSlaveNum\s+(\d+)", status)
    checks.check(in_sync == "2", f"{when}: mqadmin haStatus has two slaves in sync", status)
    versions = [java_master_slave.first_of(r"brokerVersionDesc\s*:\s*(\S+)", text) for text in own]
    is_told = all(version.startswith("V5") for version in versions)
    checks.check(is_told, f"{when}: mqadmin brokerStatus answers for each", versions)
    for line in [*listed.strip().splitlines(), *status.strip().splitlines()]:
        print(f"  {line}")


def async_master(checks, folder):
    """Runs the second part described at the top of this file."""
    with running(folder, "ASYNC_MASTER") as trio:
        join(trio.slaves[1], trio.master)
        producer = Producer(checks, trio)
        for slave in trio.slaves:
            slave.kill()
        producer.await_more("to go on without slaves", MISSED)
        trio.master.kill()
        for slave in trio.slaves:
            slave.start()
        for slave in trio.slaves:
            e2e.await_that(f"{slave.name} to answer", e2e.START_TIMEOUT, slave.status)
        new = longest(trio.slaves)
        ok, text = promote.admin("promote", new.http)
        print("  " + text.strip().replace("\n", "\n  "))
        said = re.search(r"may be lost: .* at physical offset (\d+) or behind it", text)
        if not checks.check(not ok and said, "it is said what may be lost before anything happens", text):
            return
        producer.step("a slave takes the place of the dead master", lambda: admin("promote", "--yes", new.http), may_fail=True)
        producer.step("the old master returns", lambda: master_returns(checks, trio, new))
        producer.stop()
        lost = master_slave.missing(trio, [ack.place for ack in producer.acks], new)
        print(f"ASYNC_MASTER: {len(producer.acks)} messages acknowledged, {len(lost)} lost, the first {lost[:3]}")
        end, kept = int(said[1]), put_aside(trio.master)
        unsaid = [ack for ack in lost if kept.get(ack[0], -1) < end]
        text = f"all {len(lost)} lost messages are behind physical offset {end}, as was said, and the old master has kept them"
        checks.check(lost and not unsaid, text, f"{len(unsaid)} are not, {unsaid[:3]}")


def put_aside(broker):
    """Returns {message id: physical offset} of the messages in the files that a broker has put aside."""
    kept = {}
    for folder in (broker.data / "commitlog").glob("before-joining-*"):
        code, output, errors = tools.raftmq("log", "export", "--topic", TOPIC, folder)
        if code != 0:
            raise e2e.Broken(f"log export {folder}: {errors}")
        rows = map(json.loads, output.splitlines())
        kept.update({row["msgId"]: row["commitLogOffset"] for row in rows})
    return kept


if __name__ == "__main__":
    e2e.main(run)
