#!/usr/bin/env python3
"""Measures the rate and the peak memory of `raftmq import`.

`raftmq bench produce --batch` fills a RocketMQ 5.5.0 master, which is then killed and imported. The rate is compared
with that of the same load at one RaftMQ broker, which like an import writes one copy, and at a group of three. It needs
three times the largest size on the disk.
"""

import argparse
import contextlib
import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import cluster as e2e
import configured
import java
import java_import_sites as sites

SIZE, BATCH = 1024, 32
# A record takes about this much more than its body. Unit: bytes.
OVERHEAD = 200
LOAD = ["--size", SIZE, "--batch", BATCH, "-c", 4, "-i", 4, "--interval", 0, "--format", "json", "--timeout-ms", 30_000]
SEND_SECONDS = 5
# Unit: MiB.
MEMORY_MAX = 128


def produce(address: str, *limit: object) -> dict:
    command = [str(word) for word in (e2e.binary(), "bench", "produce", "-b", address, *LOAD, *limit)]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=1200, check=True).stdout)


def send_rate(count: int) -> float:
    with configured.running_brokers({}, count=count) as group:
        os.sync()
        return produce(group.all_nodes[group.await_leader()]["address"], "-s", SEND_SECONDS)["messagesPerSecond"]


def fill(folder: Path, gigabytes: float) -> int:
    """Returns how many messages were acknowledged."""
    port = java.free_ports(4) + 2
    # Nothing listens at the name server's port.
    arguments = [
        folder,
        port,
        f"127.0.0.1:{port - 1}",
        "brokerFastFailureEnable=false",
        "osPageCacheBusyTimeOutMills=9000",
    ]
    master = java.program(folder.parent, "master", "broker", *arguments, heap="1g")
    try:
        e2e.await_that("the master", java.JVM_TIMEOUT, lambda: master.must_run() or "boot success" in master.text())
        return produce(f"127.0.0.1:{port}", "-m", int(gigabytes * 1e9 / (SIZE + OVERHEAD)))["messages"]
    finally:
        master.kill()


def timed_import(new: sites.NewGroup, store: Path) -> tuple[dict, float, float]:
    """Returns the report, the seconds, and the peak of resident memory in MiB."""
    command = new.import_command(store, "-o", "json")
    os.sync()
    begin, peak = time.monotonic(), 0
    with open(new.folder / "import.log", "wb") as log:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, preexec_fn=e2e.end_with_parent)
    while process.poll() is None:
        with contextlib.suppress(e2e.Broken, OSError):
            peak = e2e.memory_bytes(process.pid, "VmHWM")
        time.sleep(0.005)
    seconds, output = time.monotonic() - begin, process.communicate()[0]
    if process.returncode != 0:
        raise e2e.Broken(f"import: {(new.folder / 'import.log').read_text()}")
    return json.loads(output), seconds, peak / (1 << 20)


def run(checks: e2e.Checks) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("gigabytes", type=float, nargs="*", default=[0.5, 5])
    options = parser.parse_args()
    java.prepare()
    one, three = send_rate(1), send_rate(3)
    print(f"batched sends: {one:.0f} messages/s at one broker, {three:.0f} at three")
    for gigabytes in options.gigabytes:
        with e2e.temporary_folder() as folder:
            new = sites.NewGroup(folder / "new")
            try:
                count = fill(folder / "old", gigabytes)
                report, seconds, memory = timed_import(new, folder / "old/store")
            finally:
                for data in (folder / "old/store", new.data):
                    shutil.rmtree(data, ignore_errors=True)
        rate = report["messages"] / seconds
        print(f"{gigabytes} GB: {report['messages']} messages in {seconds:.1f} s, {rate:.0f}/s, {memory:.0f} MiB")
        checks.check(report["messages"] >= count > 0, f"{gigabytes} GB: all {count} messages are imported", report)
        shares = f"{rate / one:.0%} of one broker's rate, {rate / three:.0%} of three"
        print(f"{gigabytes} GB: {shares}")
        checks.speed(rate >= three, f"{gigabytes} GB are imported as fast as a group takes batches", shares)
        checks.goal(rate >= one, f"{gigabytes} GB are imported as fast as one broker takes batches", shares)
        checks.speed(memory <= MEMORY_MAX, f"{gigabytes} GB are imported in {MEMORY_MAX} MiB", f"{memory:.0f} MiB")


if __name__ == "__main__":
    e2e.main(run)
