#!/usr/bin/env python3
"""Measures the archive, with a real S3 server on this machine, and bodies that cannot be compressed.

cost     CPU time a message and peak memory of three brokers together, with and without an archive. Each round runs
         both, in alternating order. The time until the last message is archived counts too.
lag      How far the archive is behind with the default interval, as `raftmq backup list` reads it from the bucket.
restore  The rate of a restore beside a plain download of the same objects onto the same disk, and its peak memory for
         a small and a large archive. The download runs four requests at a time and syncs its files, as a restore does.

The last part needs three times the size of the large archive on the disk.
"""

import argparse
import concurrent.futures
import contextlib
import datetime
import functools
import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import bodies
import cluster as e2e
import configured
import measure
import remoting

sys.path.append(str(e2e.REPOSITORY / "tests"))
from support import s3  # noqa: E402

PREFIX = TOPIC = "cost"
MIB = 1 << 20
SIZE = bodies.NOISE_BYTES
# The options of `raftmq bench produce`. At a fixed rate, the CPU time of the server cannot change how sends are merged.
LOADS = {
    "paced": ["-c", 8, "--rate", 10_000],
    "senders": ["-c", 64],
    "many": ["-c", 8, "-i", 64],
}
DOWNLOADS = 4
# Unit: seconds.
ARCHIVE_TIMEOUT = 300

# The limits, and the goals beyond them. Units: a share of the CPU time without an archive, MiB, seconds, a share of the
# download's rate, and a share of the memory for the small archive.
CPU_ADDED_MAX, CPU_ADDED_GOAL = 0.35, 0.1
MEMORY_ADDED_MAX = 64
LAG_MAX = 10
RATE_MIN, RATE_GOAL = 0.5, 0.7
MEMORY_GROWTH_MAX, MEMORY_GROWTH_GOAL = 0.5, 0.1


class Group(configured.Brokers):
    """Brokers that `measure` can load. They archive to a server, if one is given."""

    label = "RaftMQ"

    def __init__(self, folder: Path, server: s3.Server | None, count: int = 3) -> None:
        super().__init__(folder, {}, count)
        self.server = server
        self.bodies = bodies.noise(folder / "noise")
        self.settings = {"namesrvAddr": self.name_server()}
        if server:
            credentials = server.credentials_file(folder / "credentials")
            self.settings |= {"archiveUrl": server.url(PREFIX), "archiveCredentialsPath": credentials}

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    @contextlib.contextmanager
    def running(self) -> Iterator["Group"]:
        try:
            self.start()
            remoting.create_topic(self.all_nodes[self.await_leader()]["address"], TOPIC, measure.QUEUES)
            e2e.await_that("the route", e2e.START_TIMEOUT, lambda: remoting.master(self.name_server(), TOPIC))
            yield self
        finally:
            self.stop()

    def produce(self, *load: object) -> dict:
        """Sends messages, and waits until they are archived."""
        report = measure.bench(self, "produce", TOPIC, ARCHIVE_TIMEOUT, "--bodies", self.bodies, *load)
        if self.server:
            self.await_archive()
        return report

    def await_archive(self) -> None:
        address = self.all_nodes[self.await_leader()]["httpAddress"]
        # A backup has the rest uploaded at once. It gives up on an archive that is far behind.
        command = [e2e.binary(), "backup", "create", "--address", address]
        e2e.await_that(
            "the archive to catch up",
            ARCHIVE_TIMEOUT,
            lambda: subprocess.run([*command, str(time.time_ns())], capture_output=True).returncode == 0,
        )


@dataclass(frozen=True)
class Cost:
    """CPU time a message in µs, and the sum of the peaks of resident memory in MiB."""

    cpu: float
    memory: float


def cost(load: str, is_archived: bool, options: argparse.Namespace) -> Cost:
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        start = functools.partial(s3.seaweedfs, tls=True) if options.tls else s3.SERVERS[options.server]
        server = stack.enter_context(start(folder)) if is_archived else None
        group = stack.enter_context(Group(folder, server).running())
        group.produce(*LOADS[load], "-s", 1)
        pids = group.pids()
        measure.await_quiet(pids)
        before = measure.cpu_of(pids)
        report = group.produce(*LOADS[load], "-s", options.seconds)
        cpu = 1e6 * (measure.cpu_of(pids) - before) / report["messages"]
        memory = sum(e2e.memory_bytes(pid, "VmHWM") for pid in pids) / MIB
        if server and sum(server.objects().values()) < report["messages"] * SIZE:
            raise e2e.Broken("the archive is smaller than its messages")
    print(
        f"{load:8}{'archive' if is_archived else 'none':8}{report['messagesPerSecond']:8.0f} messages/s,"
        f" {report['failed']} failed; {cpu:6.2f} µs a message, {memory:.0f} MiB"
    )
    return Cost(cpu, memory)


def measure_cost(checks: e2e.Checks, options: argparse.Namespace) -> None:
    for load in options.loads.split(","):
        shares, added = [], []
        for number in range(options.rounds):
            order = (True, False) if number % 2 else (False, True)
            costs = {is_archived: cost(load, is_archived, options) for is_archived in order}
            shares.append(costs[True].cpu / costs[False].cpu - 1)
            added.append(costs[True].memory - costs[False].memory)
        share, memory = statistics.median(shares), statistics.median(added)
        cpu_text = f"{share:+.1%} ({min(shares):+.1%} to {max(shares):+.1%})"
        memory_text = f"{memory:+.0f} MiB ({min(added):+.0f} to {max(added):+.0f})"
        print(f"median of {load}: CPU time {cpu_text}, memory {memory_text}")
        checks.speed(share <= CPU_ADDED_MAX, f"{load}: the archive adds at most {CPU_ADDED_MAX:.0%} CPU time", cpu_text)
        checks.goal(share <= CPU_ADDED_GOAL, f"{load}: the archive adds {CPU_ADDED_GOAL:.0%} CPU time", cpu_text)
        checks.speed(memory <= MEMORY_ADDED_MAX, f"{load}: it adds at most {MEMORY_ADDED_MAX} MiB", memory_text)


def lag(group: Group) -> float:
    """Returns the age of the last moment that can be restored, in seconds."""
    command = [e2e.binary(), "backup", "list", "-c", group.folder / "n1.conf", "-o", "json"]
    (timeline,) = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)["timelines"]
    return time.time() - datetime.datetime.fromisoformat(timeline["windows"][-1]["until"]).timestamp()


def measure_lag(checks: e2e.Checks, options: argparse.Namespace) -> None:
    """A slow sender never fills a slice, so that only the interval ends one."""
    with (
        e2e.temporary_folder() as folder,
        s3.SERVERS[options.server](folder) as server,
        Group(folder, server).running() as group,
    ):
        group.produce("-m", 1)
        for name, rate, kills in (("20 messages/s", 20, 0), ("20,000 messages/s", 20_000, 0), ("a failover", 20, 1)):
            with e2e.loads(e2e.Load(group, TOPIC, rate, in_flight=64, queues=measure.QUEUES, size=SIZE)) as (load,):
                lags, end = [], time.monotonic() + 2 * LAG_MAX
                while time.monotonic() < end:
                    lags.append(lag(group))
                    # The worst moment: shortly before the next upload.
                    if kills and lags[-1] > 4:
                        kills -= 1
                        group.kill(leader := group.await_leader())
                        group.restart(leader)
                    time.sleep(0.2)
                checks.check(load.finish()["messages"] > 0 and not kills, f"{name}: the load has run")
            print(f"{name}: the archive is at most {max(lags):.1f} s behind, {statistics.median(lags):.1f} s as a rule")
            checks.speed(max(lags) <= LAG_MAX, f"{name}: at most {LAG_MAX} s behind", f"{max(lags):.1f} s")


def download(server: s3.Server, keys: list[str], folder: Path) -> float:
    """Returns the seconds that it took."""

    def fetch(number: int) -> None:
        buffer = memoryview(bytearray(MIB))
        with server.request("GET", keys[number]) as answer, open(folder / str(number), "wb", buffering=0) as file:
            while count := answer.readinto(buffer):
                file.write(buffer[:count])
            os.fdatasync(file.fileno())

    begin = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(DOWNLOADS) as pool:
        list(pool.map(fetch, range(len(keys))))
    return time.monotonic() - begin


def restore(server: s3.Server, size: int, folder: Path) -> tuple[float, float]:
    """Returns the seconds that it took, and its peak of resident memory in MiB."""
    config = folder / "n1.conf"
    config.write_text(Group(folder, server, 1).properties("n1"))
    begin, peak = time.monotonic(), 0
    command = [e2e.binary(), "restore", "-c", config, "-o", "json"]
    with open(folder / "restore.log", "wb") as log:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, preexec_fn=e2e.end_with_parent)
    # The peak that wait4 reports includes this script's own memory, from before the exec.
    while process.poll() is None:
        with contextlib.suppress(e2e.Broken, OSError):
            peak = e2e.memory_bytes(process.pid, "VmHWM")
        time.sleep(0.005)
    seconds, output = time.monotonic() - begin, process.communicate()[0]
    if process.returncode != 0:
        raise e2e.Broken(f"restore: {(folder / 'restore.log').read_text()}")
    done = json.loads(output)
    if done["logEnd"] - done["logStart"] < 0.99 * size:
        raise e2e.Broken(f"the archive has {size} bytes, and the restore only {done}")
    return seconds, peak / MIB


@contextlib.contextmanager
def scratch(folder: Path) -> Iterator[Path]:
    """Yields an empty folder while the disk has nothing else to write."""
    folder.mkdir()
    os.sync()
    yield folder
    shutil.rmtree(folder)


def restore_round(server: s3.Server, folder: Path, is_download_first: bool) -> tuple[float, float]:
    """Returns the rate of a restore as a share of the download's, and its memory."""
    objects = server.objects()
    size = sum(objects.values())
    for is_download in (is_download_first, not is_download_first):
        with scratch(folder / "copy") as copy:
            if is_download:
                plain = download(server, list(objects), copy)
            else:
                seconds, memory = restore(server, size, copy)
    rates = f"download {size / plain / 1e6:.0f} MB/s, restore {size / seconds / 1e6:.0f} MB/s"
    print(f"{size / 1e9:.2f} GB in {len(objects)} objects: {rates} in {memory:.0f} MiB")
    return plain / seconds, memory


def measure_restore(checks: e2e.Checks, options: argparse.Namespace) -> None:
    peaks = []
    with e2e.temporary_folder() as folder, s3.SERVERS[options.server](folder) as server:
        group = Group(folder, server, 1)
        for gigabytes in (options.gigabytes / 10, options.gigabytes):
            with group.running():
                # A message takes about a quarter more than its body.
                while (missing := gigabytes * 1e9 - sum(server.objects().values())) > 0:
                    group.produce(*LOADS["many"], "-m", int(missing / SIZE / 1.25) + 1000)
            rounds = [restore_round(server, folder, number % 2 == 0) for number in range(options.rounds)]
            shares = [share for share, _ in rounds]
            peaks.append(statistics.median(memory for _, memory in rounds))
            share = statistics.median(shares)
            text = f"{share:.0%} ({min(shares):.0%} to {max(shares):.0%})"
            print(f"median of {gigabytes} GB: {text} of the download's rate, {peaks[-1]:.0f} MiB")
            checks.speed(share >= RATE_MIN, f"{gigabytes} GB are restored at {RATE_MIN:.0%} of a download's rate", text)
            checks.goal(share >= RATE_GOAL, f"{gigabytes} GB are restored at {RATE_GOAL:.0%} of that rate", text)
    small, large = peaks
    growth, text = large / small - 1, f"{small:.0f} and {large:.0f} MiB"
    checks.speed(growth <= MEMORY_GROWTH_MAX, f"a tenfold archive adds at most {MEMORY_GROWTH_MAX:.0%} memory", text)
    checks.goal(growth <= MEMORY_GROWTH_GOAL, "ten times the archive is restored in the same memory", text)


PARTS = {"cost": measure_cost, "lag": measure_lag, "restore": measure_restore}


def run(checks: e2e.Checks) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--server", choices=s3.SERVERS, default="seaweedfs")
    parser.add_argument("--tls", action="store_true", help="for cost: SeaweedFS over HTTPS, instead of --server")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--loads", default=",".join(LOADS), help="for cost")
    parser.add_argument("--seconds", type=int, default=6, help="for cost: measured time of each run")
    parser.add_argument("--gigabytes", type=float, default=5, help="for restore: size of the large archive")
    options = parser.parse_args()
    PARTS[options.part](checks, options)


if __name__ == "__main__":
    e2e.main(run)
