#!/usr/bin/env python3
"""java_import_network.py [RELEASE]: `raftmq import --from` takes over two broker names while stock clients use them.

One is a DLedger group on three machines, the other a master. During the copy, RocketMQ deletes old files,
the leader is killed, and a topic is deleted and created again. A consumer sends messages back until the last moment.
Needs root.
"""

import argparse
import contextlib
import re
import threading
import time

import cluster as e2e
import java_import_hosts as hosts
import java_import_live as live
import java_import_sites as sites
import remoting
import transcripts
from delivery import SEND_BACK, decode
from java_import import equal, refused
from java_import_sites import eventually

DELETE_TOPIC = 215
FILLER, AGAIN, RETURNED, ABANDONED = "filler", "again", "returned", "abandoned"
RETENTION = {"cleanResourceInterval": 500, "deleteWhen": ";".join(f"{hour:02}" for hour in range(24))}


def send(address, topic, body, count=1, queue=0):
    with remoting.Connection(address, sites.TIMEOUT) as connection:
        for _ in range(count):
            header, _ = connection.call(remoting.SEND_MESSAGE, remoting.send_fields(topic, "", queueId=queue), body)
            if header["code"] != remoting.SUCCESS:
                raise remoting.Failed(f"{topic}: {header}")
    return header["extFields"]


def create(address, topic, queues):
    eventually(f"the creation of {topic}", lambda: not remoting.create_topic(address, topic, queues))


def bodies(address, topic, queue):
    with remoting.Connection(address, sites.TIMEOUT) as connection:
        return [message.body for message in decode(remoting.pull(connection, topic, queue, 0)[1])]


def check_page(checks, outputs):
    for option, output in outputs.items():
        wrong = transcripts.unprinted("broker/docs/migration.md", option, output)
        checks.check(not wrong, f"the page shows what {option} prints", wrong)


class Returner(threading.Thread):
    """Sends one message back again and again, for as long as this broker answers."""

    def __init__(self, address):
        super().__init__(daemon=True)
        self.address, self.acknowledged = address, 0
        self.offset = int(send(address, RETURNED, b"again")["msgId"][-16:], 16)
        self.start()

    def run(self):
        fields = {"group": RETURNED, "offset": self.offset, "delayLevel": 1, "unitMode": "false"}
        with contextlib.suppress(OSError, remoting.Failed), remoting.Connection(self.address, 30) as connection:
            while True:
                self.acknowledged += connection.call(SEND_BACK, fields)[0]["code"] == remoting.SUCCESS
                time.sleep(0.01)


def prepare(group, single, release):
    address = group.master()
    for topic in live.TOPICS:
        for master in (address, single.master())[: 1 + (topic in (live.TRANSACTED, live.BROADCAST))]:
            create(master, topic, live.QUEUES)
            remoting.create_group(master, topic)
    if release == "5.5":
        sites.use_pops(address, live.POPPED, live.POPPED)
    for topic, queues in ((FILLER, 1), (AGAIN, 2), (RETURNED, 1)):
        create(address, topic, queues)
    remoting.create_group(address, RETURNED)
    eventually("a first send", lambda: send(address, FILLER, b"first"))
    send(address, FILLER, b"x" * 100_000, 400)
    remoting.create_group(address, ABANDONED)
    remoting.commit_offset(address, ABANDONED, FILLER, 0, 1)
    for queue in range(2):
        send(address, AGAIN, b"former", 3, queue)


def disturb(group, follower):
    """Runs during the first of two passes over 40 files, of which the import reads four per second."""
    expiring = [path for files in hosts.log_files(group) for path in files[:15]]
    hosts.make_old(expiring)
    eventually("the retention", lambda: not any(path.exists() for path in expiring))
    leader = group.master()
    group.old[group.number_of(leader)].kill()
    eventually("another leader", lambda: group.master() != leader)
    group.start_old(group.number_of(leader))
    group.await_whole()
    eventually("the import", lambda: follower.must_run() or f"{group.name}: caught up" in follower.text())
    remoting.ask(group.master(), DELETE_TOPIC, {"topic": AGAIN})
    create(group.master(), AGAIN, 2)
    send(group.master(), AGAIN, b"present", 5)


def check_new_group(checks, group, filler, returner):
    address = group.master()
    status = eventually("the status", lambda: e2e.http_status(group.receivers()[group.number_of(address)]))
    equal(checks, len(status["voters"]), 3, "the new group has had three voters from its start")
    first, end = remoting.queue_bounds(address, FILLER, 0)
    checks.check(0 < first <= filler[0] and end == filler[1], "what has not expired is there", (first, end, filler))
    found = [bodies(address, AGAIN, queue) for queue in range(2)]
    equal(checks, found, [[b"present"] * 5, []], "a topic that was created again has only its new messages")
    retried = lambda: remoting.queue_bounds(address, f"%RETRY%{RETURNED}", 0)[1]  # noqa: E731
    with contextlib.suppress(e2e.Broken):
        eventually("the retries", lambda: retried() >= returner.acknowledged)
    count = returner.acknowledged
    checks.check(retried() >= count > 0, f"each of {count} messages that were sent back is retried", retried())


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", choices=sites.SERVERS, nargs="?", default="5.5")
    release = parser.parse_args().release
    with e2e.temporary_folder() as folder, hosts.Site(folder, release) as site:
        group, single = site.add(sites.BROKER_NAME, 3), site.add("second", 1, 20911)
        started = time.monotonic()
        for name in site.names:
            for number in name.numbers():
                name.start_old(number, **RETENTION)
        for name in site.names:
            name.await_whole()
            for number in name.numbers():
                name.start_new(number)
        prepare(group, single, release)
        traffic = live.Traffic(folder, hosts.NAME_SERVER, *([] if release == "5.5" else ["pull"]))
        site.callback(traffic.program.kill)
        traffic.await_progress()
        if release == "5.5":
            eventually("the need for consent", lambda: "behind a proxy" in site.run_import("--dry-run").stderr)
            refused(checks, site.run_import("--dry-run"), "--accept-loss", "what cannot be carried over needs consent")
        report = site.must_import("--dry-run", "--accept-loss")
        warned = re.findall(r"group (\S+) has no consumer, and a backlog of (\d+)", report)
        checks.check(warned == [(ABANDONED, "400")], "a rehearsal names the group without consumers", report)
        checks.check(f"topic {FILLER}: 401 messages" in report, "a rehearsal counts the messages of each topic", report)
        # RocketMQ's retention begins a minute after its start.
        time.sleep(max(0, started + 75 - time.monotonic()))
        # The import reads everything twice, so its rate must be well above twice that of the clients.
        follower = site.start_import("--follow", "--rate=4")
        disturb(group, follower)
        traffic.await_progress()
        filler, returner = remoting.queue_bounds(group.master(), FILLER, 0), Returner(group.master())
        begin = time.time()
        print(cut_over := site.must_import("--cut-over", "--accept-loss", "--stop", site.stop_command()), end="")
        imported = time.time()
        print(f"the cut-over of both names took {imported - begin:.2f} s")
        checks.check(follower.await_end(sites.TIMEOUT) == 0, "the import that followed has finished", follower.text())
        check_page(checks, {"--dry-run": report, "--follow": follower.text(), "--cut-over": cut_over})
        print(follower.text(), end="")
        traffic.await_progress()
        check_new_group(checks, group, filler, returner)
        events = traffic.finish()
        live.judge(checks, events, begin, live.PAUSE_MAX + live.ROUTE_REFRESH)
        live.judge_commits(checks, events, imported)
        equal(checks, site.run_import("--cut-over").returncode, 0, "repeating the command does no harm")


if __name__ == "__main__":
    e2e.main(run)
