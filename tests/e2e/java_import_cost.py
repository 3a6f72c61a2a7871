#!/usr/bin/env python3
"""Measures the rate and the peak memory of `raftmq import`.

`raftmq bench produce --batch` fills a RocketMQ 5.5.0 master, which is imported over the network, and then killed and
imported from its folder. The first rate is compared with that of a consumer of the master. The second is compared with
that of the same load at one RaftMQ broker, which like an import writes one copy, and at a group of three. It needs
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


def over_the_network(folder: Path, name_server: str, count: int) -> tuple[float, float, float]:
    """Returns the rates of a consumer and of an import that follows, and the peak of its resident memory in MiB."""
    consume = ["bench", "consume", "-n", name_server, "-m", count, "--format", "json", "--interval", 0]
    consumed = json.loads(subprocess.check_output([e2e.binary(), *map(str, consume)], timeout=1200))
    new = configured.Brokers(folder, {"restoreFromImport": "true", "brokerName": "broker-a"}, 1)
    with contextlib.ExitStack() as stack:
        stack.callback(new.stop)
        new.restart("n1")
        command = [e2e.binary(), "import", "--from", name_server, "--to", new.all_nodes["n1"]["httpAddress"]]
        os.sync()
        begin = time.monotonic()
        follower = java.Program(folder, "follow", [*command, "--dir", new.data / "copy", "--rate=0", "--follow"])
        e2e.await_that("the import", 1200, lambda: follower.must_run() or "caught up" in follower.text())
        seconds, peak = time.monotonic() - begin, e2e.memory_bytes(follower.pid, "VmHWM")
        follower.kill()
    shutil.rmtree(new.data)
    return consumed["messagesPerSecond"], count / seconds, peak / (1 << 20)


def fill(checks: e2e.Checks, folder: Path, gigabytes: float) -> int:
    """Returns how many messages were acknowledged."""
    port = java.free_ports(8) + 4
    name_server = java.NameServer(folder.parent, port - 4, heap="256m")
    patience = ["brokerFastFailureEnable=false", "osPageCacheBusyTimeOutMills=9000", "brokerName=broker-a"]
    master = java.program(folder.parent, "master", "broker", folder, port, name_server.address, *patience, heap="1g")
    try:
        e2e.await_that("the master", java.JVM_TIMEOUT, lambda: master.must_run() or "boot success" in master.text())
        count = produce(f"127.0.0.1:{port}", "-m", int(gigabytes * 1e9 / (SIZE + OVERHEAD)))["messages"]
        consumed, copied, memory = over_the_network(folder.parent, name_server.address, count)
    finally:
        master.kill()
        name_server.process.kill()
    figures = f"{copied:.0f} messages/s, {copied / consumed:.0%} of a consumer's, in {memory:.0f} MiB"
    print(f"{gigabytes} GB over the network: {figures}")
    checks.goal(copied >= 0.7 * consumed, f"{gigabytes} GB are copied at 70 % of a consumer's rate", figures)
    checks.speed(memory <= 2 * MEMORY_MAX, f"{gigabytes} GB are copied in {2 * MEMORY_MAX} MiB", figures)
    return count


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
                count = fill(checks, folder / "old", gigabytes)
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
