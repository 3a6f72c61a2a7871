"""Whatever passes over a whole log needs the same memory for a log that is ten times as long."""

import concurrent.futures
import contextlib
import shutil
import signal
import subprocess
import sys
import time

import pytest

import cluster as e2e
import configured
import remoting
from imported import write_rocketmq_folder

pytestmark = pytest.mark.e2e

MIB = 1 << 20
SMALL, LARGE = 16 * MIB, 160 * MIB
# Buffers of a fixed size fill up only with the larger log. They stay below this, and one copy of the log does not.
GROWTH_MAX = (LARGE - SMALL) // 2
SEGMENT_BYTES = 4 * MIB
TOPIC, BODY = "Orders", b"x" * (32 << 10)
QUERY_MESSAGE = 12
# Unit: seconds.
TIMEOUT = 240

SETTINGS = {
    "mappedFileSizeCommitLog": SEGMENT_BYTES,
    "commitLogPreallocateBytes": MIB,
    "commitLogTailBytes": MIB,
    # A segment expires as soon as it is full, but is deleted only on request.
    "fileReservedTime": 0,
    "deleteWhen": f"{(time.localtime().tm_hour + 12) % 24:02d}",
    # A busy machine must not cause elections.
    "raftHeartbeatIntervalMs": 200,
    "raftElectionTimeoutMinMs": 2000,
    "raftElectionTimeoutMaxMs": 3000,
}

# The peak of a process includes that of its parent at the fork, so a small parent runs the command and prints the peak.
MEASURE = """
import os, sys
output = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
_, status, usage = os.wait4(os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ, file_actions=output), 0)
print(usage.ru_maxrss * 1024)
sys.exit(os.waitstatus_to_exitcode(status))
"""


def peak_of_command(*arguments):
    command = [sys.executable, "-ISc", MEASURE, e2e.binary(), *map(str, arguments)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return int(done.stdout)


class Group(configured.Brokers):
    """Three brokers, which are started one by one."""

    def __init__(self, folder, settings):
        folder.mkdir()
        super().__init__(folder, settings)

    def conf(self, name):
        path = self.folder / f"{name}.conf"
        path.write_text(self.properties(name))
        return path

    def store(self, name):
        return self.data / name / "store"

    def peak(self, name):
        return e2e.memory_bytes(self.processes[name].pid, "VmHWM")

    def until(self, what, condition):
        def is_met():
            self.note_deaths()
            assert not self.deaths, f"while waiting for {what}, see {self.folder}"
            with contextlib.suppress(remoting.Failed, e2e.Broken, OSError):
                return condition()
            return None

        return e2e.await_that(what, TIMEOUT, is_met)

    def call(self, name, code, fields, body=b""):
        with remoting.Connection(self.all_nodes[name]["address"], TIMEOUT) as connection:
            return connection.call(code, fields, body)[0]

    def start_without(self, name, *folders):
        """Starts a broker anew without these folders, and waits until it has applied the log."""
        if name in self.processes:
            self.kill(name)
        for folder in folders:
            shutil.rmtree(self.store(name) / folder)
        self.restart(name)
        self.await_applied(name)

    def await_applied(self, name):
        goal = self.until("a leader", lambda: (leader := self.leader()) and self.status(leader))["lastIndex"]

        def has_applied():
            status = self.status(name)
            return status and status["ready"] and (status["appliedIndex"] or 0) >= goal

        self.until(f"{name} to apply the log", has_applied)

    def send(self, name, count, properties=""):
        fields = remoting.send_fields(TOPIC, properties)
        for _ in range(count):
            self.until("a send", lambda: self.call(name, remoting.SEND_MESSAGE, fields, BODY)["code"] == 0)


def measure_import_and_copies(group, size):
    write_rocketmq_folder(group.folder / "old", {TOPIC: [BODY] * (size // len(BODY))})
    yield "import", peak_of_command("import", "-c", group.conf("n1"), group.folder / "old")
    shutil.rmtree(group.folder / "old")
    group.start_without("n1")
    yield "start after an import", group.peak("n1")
    group.restart("n2")
    group.restart("n3")
    group.until("three voters", lambda: len((group.status("n1") or {}).get("voters", ())) == 3)
    group.await_applied("n2")
    group.await_applied("n3")
    yield "catching up", group.peak("n3")
    peak_of_command("backup", "create", "all", "--address", group.all_nodes["n1"]["httpAddress"])
    yield "leader that sends and archives the log", group.peak("n1")


def measure_restarts(group, spare, size):
    group.start_without("n2", "consumequeue")
    yield "rebuild of the consume queue", group.peak("n2")
    group.start_without("n3")
    yield "start", group.peak("n3")
    # The scrub is slow on purpose, so the restore runs meanwhile.
    archive = f"archiveUrl={group.settings['archiveUrl']}\n"
    (spare.folder / "restore.conf").write_text(spare.properties("n1") + archive)
    yield "restore", peak_of_command("restore", "-c", spare.folder / "restore.conf")
    assert sum(file.stat().st_size for file in (spare.store("n1") / "commitlog").iterdir()) >= size
    shutil.rmtree(spare.store("n1"))
    group.until("the scrub", lambda: group.metric("n3", "raftmq_log_scrubbed_bytes_total") >= size - SEGMENT_BYTES)
    yield "scrub", group.peak("n3")
    group.end(["n3"], signal.SIGTERM)
    yield "export", peak_of_command("log", "export", group.store("n3"))
    shutil.copytree(group.store("n3"), spare.store("n3"))


def measure_snapshot(group):
    """The others delete the log beyond the end of the stopped n3."""
    behind = group.until("a leader", lambda: (leader := group.leader()) and group.status(leader))["lastIndex"]
    group.send("n1", 2 * SEGMENT_BYTES // len(BODY))

    def has_purged(name):
        group.call(name, remoting.DELETE_EXPIRED_COMMITLOG, {})
        return group.metric(name, "raftmq_raft_purged_index") > behind

    group.until("the purge", lambda: has_purged("n1") and has_purged("n2"))
    group.start_without("n3")
    assert group.metric("n3", "raftmq_raft_snapshots_installed_total") > 0
    yield "receiver of a snapshot", group.peak("n3")
    yield "sender of a snapshot", group.peak(group.await_leader())


def measure_survivor(spare, size):
    yield "recover", peak_of_command("recover", "--only-survivor", "--accept-loss", "-c", spare.conf("n3"))
    spare.start_without("n3", "keys")
    query = {"topic": TOPIC, "key": "key0", "maxNum": 1, "beginTimestamp": 0, "endTimestamp": 1 << 62}

    def indexed():
        return int(spare.call("n3", QUERY_MESSAGE, query).get("extFields", {}).get("indexLastUpdatePhyoffset", 0))

    spare.until("the key index", lambda: indexed() >= size - len(BODY))
    yield "rebuild of the key index", spare.peak("n3")
    # Timers are delivered in order, so the last one needs the whole due index.
    spare.send("n3", size // len(BODY), "TIMER_DELAY_SEC\x013600\x02")
    spare.start_without("n3", "timer")
    spare.send("n3", 1, "TIMER_DELAY_SEC\x011\x02")
    spare.until("the due index", lambda: spare.metric("n3", "raftmq_timers_delivered_total") > 0)
    yield "rebuild of the due index", spare.peak("n3")


def measure(folder, flush, size):
    """Returns the peak memory of each case, with a log of `size` bytes."""
    (folder / "bucket").mkdir(parents=True)
    settings = {**SETTINGS, "flushDiskType": flush}
    group = Group(folder / "group", {**settings, "archiveUrl": f"file://{folder}/bucket"})
    spare = Group(folder / "spare", settings)
    with contextlib.ExitStack() as stack:
        stack.callback(group.stop)
        stack.callback(spare.stop)
        peaks = dict(measure_import_and_copies(group, size))
        peaks.update(measure_restarts(group, spare, size))
        peaks.update(measure_snapshot(group))
        group.kill(*group.processes)
        shutil.rmtree(folder / "bucket")
        peaks.update(measure_survivor(spare, size))
    assert not e2e.panics(group.folder) + e2e.panics(spare.folder)
    shutil.rmtree(group.data)
    shutil.rmtree(spare.data)
    return peaks


@pytest.mark.parametrize("flush", ["SYNC_FLUSH", "ASYNC_FLUSH"])
def test_peak_memory_does_not_grow_with_the_log(flush, tmp_path, monkeypatch):
    # The allocator would keep freed memory for ten seconds, so that peaks would depend on the speed of the machine.
    monkeypatch.setenv("_RJEM_MALLOC_CONF", "dirty_decay_ms:0,muzzy_decay_ms:0")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        small, large = pool.map(lambda size: measure(tmp_path / str(size), flush, size), (SMALL, LARGE))
    figures = {case: f"{case}: {small[case] // MIB} MiB, then {large[case] // MIB} MiB" for case in small}
    print(*figures.values(), sep="\n")
    grown = [figures[case] for case in small if large[case] - small[case] > GROWTH_MAX]
    assert not grown, "; ".join(grown)
