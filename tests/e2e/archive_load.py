#!/usr/bin/env python3
"""A restore to any point of the archive equals the original at that point.

Three brokers with small segments take every kind of message, and archive to a real S3 server. The bucket meets each
fault of `support/s3_faults.py` in turn, while leaders are killed with -9, the log is purged and backups are named.
While the bucket hangs, sends must go on and a broker must start. In the end the group is lost under load.

The archive is then restored to random times, offsets and backups, and to its end, partly through a bucket that still
fails. One member has kept its whole log. A restored log must end at the right entry and have the same bytes. Its broker
must have the messages, offsets, topics, groups and users that the clients knew of at that point, and must deliver the
timers, delayed messages, retries, open transactions and unacknowledged pops.
"""

import argparse
import collections
import contextlib
import dataclasses
import json
import random
import re
import subprocess
import sys
import time

import archive_traffic as traffic
import cluster as e2e
import configured as own
import remoting
from archive_oracle import Comparison, Original
from pops import now_ms

sys.path.append(str(e2e.REPOSITORY / "tests"))
from support import s3, s3_faults  # noqa: E402
from support.s3_faults import Fault  # noqa: E402

PREFIX = "load"
SETTINGS = {
    "mappedFileSizeCommitLog": 1 << 20,
    # A segment expires as soon as it is full, but is deleted only on request.
    "fileReservedTime": 0,
    "deleteWhen": f"{(time.localtime().tm_hour + 12) % 24:02d}",
    "messageDelayLevel": traffic.DELAY_LEVELS,
    "autoCreateTopicEnable": "false",
}
# The original leaves transactions open, and a restored broker asks for them at once.
ORIGINAL = {"archiveIntervalMillis": 200, "transactionTimeOut": 3_600_000}
RESTORED = {"transactionTimeOut": 100, "transactionCheckInterval": 1000, "transactionCheckMax": 10_000}
# The member that is never asked to purge its log. It wins the fewest elections, so most leaders have purged theirs.
WITNESS = "n1"
# Sends that must be acknowledged during each fault.
SENDS = 30
# The faults that restores meet, and the share of their requests that does.
RESTORE_FAULTS = (Fault.ERROR, Fault.RESET, Fault.CUT_REPLY, Fault.SLOW_DOWN)
RESTORE_FAULT_SHARE = 0.05
# Unit: seconds.
TIMEOUT = 120
# Of each of these, some point must have had one; otherwise the comparison would prove nothing about it.
COVERED = [
    *(f"in {topic}" for topic in (*traffic.TOPICS, traffic.RETRIES, traffic.DEAD_LETTERS, traffic.POP_DEAD_LETTERS)),
    *(f"waiting for {topic}" for topic in (traffic.DELAYED, traffic.TIMED, traffic.RETRIES)),
    *(f"unacknowledged in {topic}" for topic in (traffic.POPPED, traffic.ORDERED)),
    *("open transactions", "timers of tomorrow", "consumer offsets", "topics", "groups", "users", "deleted names"),
    "restores from a checkpoint",
]


def raftmq(*arguments):
    command = [e2e.binary(), *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=2 * TIMEOUT, check=False)


def result(done):
    if done.returncode != 0:
        raise e2e.Broken(f"{' '.join(done.args[1:])}: {done.stdout}{done.stderr}")
    return json.loads(done.stdout)


@dataclasses.dataclass
class History:
    """What the script has noted about the original. Times are in ms since 1970."""

    begin_ms: int
    # The leader has promised that any moment between these two can be restored.
    from_ms: int = 0
    until_ms: int = 0
    # By name: the call that created it, and the end of its log.
    backups: dict = dataclasses.field(default_factory=dict)
    # [time of a request to purge, the furthest that a member had purged before the next request]
    purges: list = dataclasses.field(default_factory=list)
    kills: int = 0

    def floor(self, time_ms):
        return max((start for asked_ms, start in self.purges if asked_ms <= time_ms), default=0)


class Life:
    """The original group, from its first message to its loss."""

    def __init__(self, checks, group, bucket, clients, chance):
        self.checks, self.group, self.bucket, self.clients, self.chance = checks, group, bucket, clients, chance
        self.history = History(now_ms())

    def suffer(self, fault, seconds):
        bucket, end = self.bucket, time.monotonic() + seconds
        met = bucket.met[fault]
        with bucket.failing(fault, 1 if fault is Fault.HANG else self.chance.choice((0.5, 1))):
            e2e.await_that(f"a request to a bucket that {fault.value}", TIMEOUT, lambda: bucket.met[fault] > met)
            self.await_sends()
            # Retention must spare what the bucket lacks, also at a member that has started since it last worked.
            self.purge()
            if fault is Fault.HANG or self.chance.random() < 0.5:
                self.kill_leader()
                self.await_sends()
                self.purge()
            time.sleep(max(0, end - time.monotonic()))
        if fault is Fault.HANG:
            self.checks.check(not self.group.deaths, "while the bucket hangs, sends go on and a killed leader starts")
        elif self.chance.random() < 0.25:
            # In the middle of catching up.
            self.kill_leader()

    def await_sends(self):
        begin_ms = now_ms()
        e2e.await_that("sends", TIMEOUT, lambda: self.clients.acknowledged_since(begin_ms) >= SENDS)

    def kill_leader(self):
        leader = self.group.await_leader()
        self.group.kill(leader)
        self.group.await_leader(besides=(leader,))
        self.group.restart(leader)
        self.group.await_ready()
        self.history.kills += 1

    def purged_until(self, name):
        lines = re.findall(r"purging the log.*physical_offset=(\d+)", self.group.log_of(name).read_text())
        return max(map(int, lines), default=0)

    def note_purge(self):
        if self.history.purges:
            self.history.purges[-1][1] = max(map(self.purged_until, self.group.all_nodes))

    def purge(self):
        self.group.await_caught_up(WITNESS)
        self.note_purge()
        self.history.purges.append([now_ms(), None])
        for name, node in self.group.all_nodes.items():
            if name != WITNESS:
                remoting.ask(node["address"], remoting.DELETE_EXPIRED_COMMITLOG, timeout=TIMEOUT)

    def purge_at_leader(self):
        """Makes sure that the archive gets a checkpoint."""

        def has_checkpoint():
            # The first base is the empty state.
            if sum("/meta/base_" in key for key in self.bucket.server.objects()) > 1:
                return True
            if self.group.await_leader() == WITNESS:
                self.kill_leader()
            self.purge()
            self.await_sends()
            return False

        e2e.await_that("a checkpoint in the archive", TIMEOUT, has_checkpoint)

    def back_up(self):
        """Tries another name after a failure: the leader may have changed, and the backup may exist nevertheless."""
        for _ in range(3):
            name, call = f"at-{now_ms()}", traffic.Call(now_ms())
            address = self.group.all_nodes[self.group.await_leader()]["httpAddress"]
            done = raftmq("backup", "create", name, "--address", address, "-o", "json")
            if done.returncode == 0:
                break
            print(f"backup create: {done.stderr.strip()}")
        call.end_ms = now_ms()
        self.history.backups[name] = call, result(done)["logEnd"]

    def end(self):
        """Cuts the group off from the bucket, and kills it under load."""
        # Retention keeps these, so they come after the last purge.
        sender = traffic.Waiting(self.clients)
        for _ in range(5):
            with contextlib.suppress(*traffic.FAILURES):
                sender.send_distant()
        settled_ms = now_ms()
        self.await_sends()
        self.back_up()
        self.await_sends()
        archive = self.group.status(self.group.await_leader())["archive"]
        history = self.history
        history.from_ms, history.until_ms = archive["restorableFromMs"], archive["restorableUntilMs"]
        first, _ = next(iter(history.backups.values()))
        is_whole = 0 < history.from_ms <= first.end_ms and settled_ms <= history.until_ms
        self.checks.check(is_whole and not archive["gaps"], "one window reaches over all backups", archive)
        with self.bucket.failing(Fault.RESET):
            self.await_sends()
            self.group.await_caught_up(WITNESS)
            self.checks.check(not self.group.deaths, "no broker has ended by itself", self.group.deaths)
            self.group.kill(*self.group.processes)
        self.note_purge()


def live(checks, group, bucket, options, chance):
    """Returns the history and the ledger of the original."""
    group.start()
    leader = group.await_leader()
    traffic.prepare(group.all_nodes[leader]["address"])
    with traffic.Traffic(group.addresses(), options.seed) as clients:
        life = Life(checks, group, bucket, clients, chance)
        faults = [fault for _ in range(options.rounds) for fault in chance.sample(list(Fault), len(Fault))]
        for number, fault in enumerate(faults, 1):
            # Every other hang outlasts the timeout of an upload.
            is_long = fault is Fault.HANG and number > len(Fault)
            life.suffer(fault, 15 if is_long else chance.uniform(0, options.seconds))
            if number == len(faults) // 2:
                life.purge_at_leader()
            if number % 3 == 0:
                life.back_up()
        life.end()
    met = {fault.name: bucket.met[fault] for fault in Fault}
    history, sent = life.history, sum(map(len, clients.ledger.sent.values()))
    print(f"{(now_ms() - history.begin_ms) / 1000:.0f} s, {sent} messages, {history.kills} kills; faults {met}")
    print(f"purged up to {sorted({start for _, start in history.purges})}")
    return history, clients.ledger


def points(original, history, count, chance):
    """Yields the options of a restore, and the least and the greatest end that its log may have."""
    yield [], original.cut_at_time(history.until_ms - 1).end, original.cut_at_time(now_ms()).end
    backups = chance.sample(sorted(history.backups), len(history.backups))
    for number in range(count - 1):
        if number % 3 == 2 and backups:
            call, end = history.backups[name := backups.pop()]
            least, most = original.cut_at_time(call.begin_ms - 1).end, original.cut_at_time(call.end_ms).end
            yield ["--backup", name], max(least, end), min(most, end)
            continue
        time_ms = chance.randint(max(history.begin_ms, history.from_ms), history.until_ms - 1)
        end = original.cut_at_time(time_ms).end
        if number % 3 == 1:
            # Mostly within an entry.
            offset = end - chance.choice((0, 1, chance.randrange(1000)))
            end = original.cut_at_offset(offset).end
            yield ["--to-offset", offset], end, end
        else:
            yield ["--to", time_ms], end, end


def restore(broker, bucket, credentials, goal, fault):
    """Repeats the command when it asks for that."""
    config = broker.folder / "n1.conf"
    config.write_text(broker.properties("n1"))
    archive = ["--url", bucket.url(PREFIX), "--credentials", credentials]
    with bucket.failing(fault, RESTORE_FAULT_SHARE):
        for _ in range(10):
            done = raftmq("restore", "-c", config, *archive, *goal, "-o", "json")
            if fault is None or "repeat the command" not in done.stderr:
                break
    return result(done)


def run_on(checks, start_server, options):
    chance = random.Random(options.seed)
    with e2e.temporary_folder() as folder, start_server(folder) as server, s3_faults.proxy(server) as bucket:
        credentials = server.credentials_file(folder / "credentials")
        archive = {"archiveUrl": bucket.url(PREFIX), "archiveCredentialsPath": credentials}
        group = own.Brokers(folder, {**SETTINGS, **ORIGINAL, **archive})
        try:
            history, ledger = live(checks, group, bucket, options, chance)
        finally:
            group.stop()
        verified = raftmq("backup", "verify", "-c", folder / "n1.conf")
        checks.check(verified.returncode == 0, "the archive is verified", verified.stdout + verified.stderr)
        original = Original(group.all_nodes[WITNESS]["dataDir"])
        counts = collections.Counter()
        for number, (goal, least, most) in enumerate(points(original, history, options.points, chance)):
            # Without expiry, a restore also brings back what the original had purged.
            is_whole = number > 0 and chance.random() < 0.3
            settings = {**SETTINGS, **RESTORED, "fileReservedTime": 72 if is_whole else 0}
            broker = own.Brokers(folder / f"restored-{number}", settings, count=1)
            broker.folder.mkdir()
            done = restore(broker, bucket, credentials, goal, chance.choice((None, chance.choice(RESTORE_FAULTS))))
            start, end = done["logStart"], done["logEnd"]
            cut = original.cut_at_offset(end)
            floor = history.floor(cut.next_ms)
            problems = original.log_differences(broker.all_nodes["n1"]["dataDir"], start, end)
            if not least <= end == cut.end <= most:
                problems.append(f"the log should end between {least} and {most}, with an entry")
            if start > (0 if is_whole else floor):
                problems.append(f"the log begins too late: the original had purged up to {floor}")
            try:
                broker.start()
                comparison = Comparison(original, ledger, broker, start, cut, floor)
                comparison.run()
            finally:
                broker.stop()
            problems += comparison.problems
            name = f"restore {' '.join(map(str, goal)) or 'to the end'} equals the original: log {start} to {end}"
            checks.check(not problems, name, f"{broker.folder.name}: {'; '.join(problems)}")
            counts += comparison.counts + collections.Counter({"restores from a checkpoint": int(start > 0)})
        print(f"compared: {dict(sorted(counts.items()))}")
        lacking = [kind for kind in COVERED if not counts[kind]]
        checks.check(not lacking, "the points have had every kind of message, stored and pending", lacking)


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", choices=s3.SERVERS)
    parser.add_argument("--points", type=int, default=20, help="number of restores")
    parser.add_argument("--rounds", type=int, default=3, help="how often each fault comes")
    parser.add_argument("--seconds", type=float, default=4, help="a fault lasts for a random time up to this, or more")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the faults and the points")
    options = parser.parse_args()
    print(f"{options.server}, --seed {options.seed}")
    run_on(checks, s3.SERVERS[options.server], options)


if __name__ == "__main__":
    e2e.main(run)
