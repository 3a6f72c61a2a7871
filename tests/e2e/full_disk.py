#!/usr/bin/env python3
"""full_disk.py [tmpfs|ext4]: what happens when disks fill up, with three brokers on small ones.

Messages must be refused at the watermark with RocketMQ's answer, while pulls and offset commits continue; so too at 100
%, also after kill -9 of one broker and of all. Once space is freed, messages must be accepted again without a restart.
A follower whose disk alone is full must lag behind and catch up. Disks that another process fills in an instant under
load must not end a broker. Each broker's own log file is on its disk, too. At the end every acknowledged message must
be on every replica. Needs root, for the mounts.
"""

import os
import shutil
import sys
import time

import configured as own
import cluster as e2e
import disks
import remoting

DISK_MIB = 256
# Size of a file on each disk that does not belong to the broker; deleting it frees space.
BALLAST_MIB = 128
SETTINGS = {
    # RocketMQ's defaults.
    "diskMaxUsedSpaceRatio": 75,
    "diskSpaceCleanForciblyRatio": 85,
    "diskSpaceWarningLevelRatio": 90,
    "mappedFileSizeCommitLog": 8 << 20,
    # Nothing may be deleted: all acknowledged messages are compared at the end.
    "cleanFileForciblyEnable": "false",
}
GROUP = "e2e_full"
QUEUES = 4
# 16 MB/s: even slow machines fill the disks, and fast ones not in an instant.
LOAD = {"rate": 1000, "size": 16 << 10, "connections": 4, "in_flight": 8, "queues": QUEUES}
# Timeouts for a disk to fill, and for a broker to notice free space. Unit: seconds.
FILL_TIMEOUT = 180
NOTICE_TIMEOUT = 15


def used_percent(folder):
    """Returns the used share of a file system in percent."""
    stat = os.statvfs(folder)
    used = (stat.f_blocks - stat.f_bfree) * stat.f_frsize
    return 100 * used / (used + disks.available(folder))


def run(checks):
    kind = sys.argv[1] if len(sys.argv) > 1 else "tmpfs"

    def small(group):
        return disks.small_disks([disks.of(group, name) for name in group.all_nodes], DISK_MIB, kind)

    with own.running_brokers(SETTINGS, lambda group: with_ballast(group, small(group))) as group:
        loads = [fill_to_the_watermark(checks, group)]
        fill_everything(checks, group)
        restart_one(checks, group, loads[0])
        restart_all(checks, group, loads[0])
        free_space(checks, group)
        loads.append(fill_one_follower(checks, group))
        loads.append(fill_under_load(checks, group))
        end(checks, group, loads)


class with_ballast:
    """The small disks, each with a foreign file and the broker's own log file on it."""

    def __init__(self, group, small):
        self.group, self.small = group, small

    def __enter__(self):
        self.small.__enter__()
        self.group.log_of = lambda name: disks.of(self.group, name) / "raftmq.log"
        for name in self.group.all_nodes:
            with open(disks.of(self.group, name) / "ballast", "wb") as file:
                os.posix_fallocate(file.fileno(), 0, BALLAST_MIB << 20)

    def __exit__(self, *error):
        # Copy the broker logs before the disks disappear, to analyse failures.
        for name in self.group.all_nodes:
            if self.group.log_of(name).exists():
                shutil.copy(self.group.log_of(name), self.group.folder / f"{name}.log")
        return self.small.__exit__(*error)


def sender(group):
    """Returns a client that knows all replicas."""
    return remoting.Client(group.addresses())


def try_send(client, topic):
    """Sends one message, trying every replica if necessary; returns the header of the last answer."""
    header = {"code": None, "remark": "no answer"}
    for _ in client.addresses:
        try:
            header = client.try_send(topic, 0, f"{time.time_ns():032X}")
        except (OSError, remoting.Failed) as error:
            header = {"code": None, "remark": f"{type(error).__name__}: {error}"}
            continue
        if header["code"] in (remoting.SUCCESS, remoting.SERVICE_NOT_AVAILABLE):
            break
        client.next_replica()
    return header


def is_disk_full(header):
    """Returns whether this is RocketMQ's answer for a full disk."""
    return header["code"] == remoting.SERVICE_NOT_AVAILABLE and "the broker's disk is full [CL: " in (
        header.get("remark") or ""
    )


def refusal(client, topic):
    """Returns the leader's answer to a message, waiting for an election if necessary."""

    def answer():
        header = try_send(client, topic)
        return header if is_disk_full(header) or header["code"] == remoting.SUCCESS else None

    return e2e.await_that("an answer of a leader", e2e.LEADER_TIMEOUT, answer)


def at_leader(group, request):
    """Sends a request to the leader; retries, as clients do, if the leader has just changed."""

    def asked():
        try:
            return [request(group.nodes()[group.await_leader()]["address"])]
        except remoting.Failed as error:
            if "does not lead its group" not in str(error):
                raise
            return None

    return e2e.await_that("an answer of the leader", e2e.LEADER_TIMEOUT, asked)[0]


def check_no_deaths(checks, group, when):
    """Checks that no broker has ended by itself."""
    group.note_deaths()
    checks.check(not group.deaths, f"{when}: no broker has ended", group.deaths)
    group.deaths.clear()


def check_service(checks, group, topic, when, step):
    """Checks that messages are refused while reads, offsets and metadata still work."""
    header = refusal(sender(group), topic)
    checks.check(is_disk_full(header), f"{when}: a message is refused as RocketMQ does", header)
    for name, node in group.nodes().items():
        received = e2e.consume_all(group, topic, QUEUES, node["address"])
        checks.check(len(received) > 0, f"{when}: {name} serves {len(received)} messages", "none")
    at_leader(group, lambda leader: remoting.commit_offset(leader, GROUP, topic, 0, step))
    stored = at_leader(group, lambda leader: remoting.committed_offset(leader, GROUP, topic, 0))
    checks.check(stored == step, f"{when}: an offset commit is applied", f"{stored} instead of {step}")
    at_leader(group, lambda leader: remoting.create_topic(leader, f"created_{step}", 1))
    checks.check(True, f"{when}: a topic is created")


def fill_to_the_watermark(checks, group):
    """Sends messages until they are refused."""
    leader = group.nodes()[group.await_leader()]["address"]
    remoting.create_group(leader, GROUP)
    # A backlog would be refused before the watermark.
    remoting.create_topic(leader, "filling", QUEUES, attributes="+retention.time=forever")
    load = e2e.Load(group, "filling", **LOAD)
    client = sender(group)
    with e2e.loads(load):
        e2e.await_that("the watermark", FILL_TIMEOUT, lambda: is_disk_full(try_send(client, "probe")))
        report = load.finish()
    print(f"filled: {report['messages']} sent, failures {report['failures']}")
    for name in group.all_nodes:
        used = used_percent(disks.of(group, name))
        checks.check(88 < used < 97, f"watermark: the disk of {name} is {used:.0f} % full", "not around 90 %")
    check_no_deaths(checks, group, "watermark")
    check_service(checks, group, load.topic, "watermark", 1)
    return load


def fill_everything(checks, group):
    """Fills the rest of all disks with a foreign file."""
    for name in group.all_nodes:
        disks.fill(disks.of(group, name))
        left = disks.available(disks.of(group, name))
        checks.check(left == 0, f"the disk of {name} is 100 % full", f"{left} bytes left")
    # Longer than the interval at which the broker checks the free space.
    time.sleep(2)
    check_no_deaths(checks, group, "100 %")
    check_service(checks, group, "filling", "100 %", 2)


def restart_one(checks, group, load):
    """Kills the leader on its full disk and restarts it."""
    old = group.await_leader()
    group.kill(old)
    group.await_leader(besides=(old,))
    group.restart(old)
    group.await_caught_up(old)
    check_no_deaths(checks, group, "one restarted")
    check_service(checks, group, load.topic, "one restarted", 3)


def restart_all(checks, group, load):
    """Kills all brokers on full disks, twice: a start must not use up the space that the next one needs."""
    for number in range(2):
        group.kill(*group.all_nodes)
        for name in group.all_nodes:
            group.restart(name)
        group.await_ready()
        check_no_deaths(checks, group, f"all restarted, {number + 1}")
        check_service(checks, group, load.topic, f"all restarted, {number + 1}", 4 + number)


def await_sends(checks, group, when):
    """Checks that the same processes soon accept messages again."""
    client = sender(group)
    begin = time.monotonic()
    e2e.await_that(
        "a message to be taken",
        NOTICE_TIMEOUT,
        lambda: try_send(client, "probe")["code"] == remoting.SUCCESS,
    )
    checks.check(True, f"{when}: messages are taken again after {time.monotonic() - begin:.1f} s")
    check_no_deaths(checks, group, when)


def free_space(checks, group):
    """Deletes the foreign files."""
    for name in group.all_nodes:
        (disks.of(group, name) / disks.FILLER).unlink()
        (disks.of(group, name) / "ballast").unlink()
    await_sends(checks, group, "space freed")


def fill_one_follower(checks, group):
    """Fills the disk of one follower, which must fall behind and then catch up."""
    leader = group.await_leader()
    victim = next(name for name in group.all_nodes if name != leader)
    disks.fill(disks.of(group, victim))
    before = group.status(victim)["lastIndex"]
    load = e2e.Load(group, "one_full", **LOAD)
    with e2e.loads(load):
        # More than the follower has preallocated.
        e2e.await_that("24 MB to be sent", FILL_TIMEOUT, lambda: load.acknowledged() > 1500)
        checks.check(True, "a follower is full: messages are taken")
        report = load.finish()
    print(f"one full: {report['messages']} sent, failures {report['failures']}")
    check_no_deaths(checks, group, "a follower is full")
    status, leading = [
        e2e.await_that(f"the status of {name}", e2e.LEADER_TIMEOUT, lambda name=name: group.status(name))
        for name in (victim, group.await_leader())
    ]
    checks.check(
        status["lastIndex"] < leading["lastIndex"],
        f"a follower is full: {victim} lags behind ({status['lastIndex']} of {leading['lastIndex']}, was {before})",
        "it has everything",
    )
    reason = lambda: (group.status(victim) or {}).get("notReadyReason")
    reason = e2e.await_that(f"{victim} not to be ready", e2e.LEADER_TIMEOUT, reason)
    checks.check("catches up" in reason, "a follower is full: it is not ready", reason)
    received = e2e.consume_all(group, "filling", QUEUES, group.nodes()[victim]["address"])
    checks.check(len(received) > 0, f"a follower is full: it serves {len(received)} messages", "none")
    (disks.of(group, victim) / disks.FILLER).unlink()
    group.await_caught_up(victim)
    checks.check(True, "a follower is full no longer: it has caught up")
    check_no_deaths(checks, group, "a follower is full no longer")
    return load


def fill_under_load(checks, group):
    """Fills all disks in an instant under load."""
    load = e2e.Load(group, "instant", **LOAD)
    with e2e.loads(load):
        e2e.await_that("the load", FILL_TIMEOUT, lambda: load.acknowledged() > 200)
        for name in group.all_nodes:
            disks.fill(disks.of(group, name))
        # Keep the load running against full disks for a while.
        time.sleep(3)
        check_no_deaths(checks, group, "filled under load")
        check_service(checks, group, load.topic, "filled under load", 10)
        for name in group.all_nodes:
            (disks.of(group, name) / disks.FILLER).unlink()
        await_sends(checks, group, "freed under load")
        report = load.finish()
    print(f"under load: {report['messages']} sent, failures {report['failures']}")
    return load


def end(checks, group, loads):
    """Checks that every acknowledged message is on every replica."""
    group.await_all_equal()
    for load in loads:
        e2e.check_topic(checks, group, load.topic, load.queues, load.acks(), False)
    leader = group.nodes()[group.await_leader()]["address"]
    stored = remoting.committed_offset(leader, GROUP, loads[0].topic, 0)
    checks.check(stored == 5, "the last committed offset is kept", stored)
    for name in group.all_nodes:
        refused = group.metric(name, "raftmq_sends_refused_disk_full_total")
        ratio = group.metric(name, "raftmq_disk_used_ratio")
        full = group.metric(name, "raftmq_disk_full")
        print(f"{name}: {refused:.0f} refused since its start, disk {100 * ratio:.0f} % full")
        checks.check(ratio > 0 and full == 0, f"{name}: metrics tell of the disk", (ratio, full))


if __name__ == "__main__":
    e2e.main(run)
