"""What disks and links do without a broker: the floor of its latency, and the proof that a profile takes effect."""

import concurrent.futures
import os
import pathlib
import socket
import statistics
import time
from collections.abc import Callable

from speed.cases import STORED_MAX
from speed.results import Figures
from speed.sites import Site

SAMPLES = 100
# A stored message of 1 KiB.
RECORD = os.urandom(1200)
# The paced loop is given new bytes this often. Unit: seconds.
TICK = 0.001


def probe(site: Site) -> Figures:
    """Measures a round trip, a sync that extends a file, one that overwrites it, and the bandwidth."""
    with open(site.volumes(1)[0] / "probe", "wb", buffering=0) as file:

        def sync(data: bytes) -> None:
            file.write(data)
            os.fdatasync(file)

        append_ms = _median_ms(lambda: sync(RECORD))
        file.seek(0)
        sync_ms = _median_ms(lambda: sync(RECORD))
        block = RECORD * 1000
        bandwidth = len(block) / _median_ms(lambda: sync(block), 9) / 1e3
    return {"sync_ms": sync_ms, "append_ms": append_ms, "disk_mb_s": bandwidth, "round_trip_ms": _round_trip_ms(site)}


def paced(site: Site, bytes_per_second: float, seconds: float) -> list[float]:
    """Runs a write-and-sync loop for each replica. Returns how long each tick's bytes waited for a quorum, in ms."""
    block, ticks = os.urandom(int(bytes_per_second * TICK)), int(seconds / TICK)
    volumes = site.volumes()
    begin = time.monotonic()

    def loop(folder: pathlib.Path) -> list[float]:
        waits: list[float] = []
        with open(folder / "log", "wb", buffering=0) as file:
            while (first := len(waits)) < ticks:
                time.sleep(max(0, begin + first * TICK - time.monotonic()))
                due = range(first, min(ticks, int((time.monotonic() - begin) / TICK) + 1))
                file.write(block * len(due))
                os.fdatasync(file)
                synced = time.monotonic() - begin
                waits += [1e3 * (synced - tick * TICK) for tick in due]
                if file.tell() > STORED_MAX:
                    file.seek(0)
        return waits

    with concurrent.futures.ThreadPoolExecutor(len(volumes)) as pool:
        return [statistics.median(replicas) for replicas in zip(*pool.map(loop, volumes), strict=True)]


def _round_trip_ms(site: Site) -> float:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(10)
        port = server.getsockname()[1]
        with socket.create_connection((site.link([port]), port), 10) as near, server.accept()[0] as far:
            far.settimeout(10)
            return _median_ms(lambda: (near.send(b"x"), far.send(far.recv(1)), near.recv(1)))


def _median_ms(step: Callable[[], object], samples: int = SAMPLES) -> float:
    times = []
    for _ in range(samples):
        begin = time.monotonic()
        step()
        times.append(1e3 * (time.monotonic() - begin))
    return statistics.median(times)
