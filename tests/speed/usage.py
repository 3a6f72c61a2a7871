"""What processes and disks have done, as the kernel counts it."""

import contextlib
import os
import pathlib
import time
from collections.abc import Iterable, Sequence

from speed.results import Figures

SECTOR_BYTES = 512
# A JVM is warm when these threads rest.
JIT_THREADS = ("C1 CompilerThre", "C2 CompilerThre")


def cpu_seconds(*pids: int) -> float:
    """Reads the clocks of clock_getcpuclockid(3); the ticks in /proc are too coarse for an idle process."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def threads(pid: int, *names: str) -> dict[int, float]:
    """Returns the ids and CPU seconds of a process's threads with these names."""
    found = {}
    for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (task / "comm").read_text().strip() in names:
                found[int(task.name)] = int((task / "schedstat").read_text().split()[0]) / 1e9
    return found


def thread_seconds(pid: int, *names: str) -> float:
    return sum(threads(pid, *names).values())


def dirtied_bytes(pid: int) -> int:
    """Grows whenever a process writes to a file, but by whole folios: far more than may reach the disk."""
    return int(pathlib.Path(f"/proc/{pid}/io").read_text().split("\nwrite_bytes:")[1].split()[0])


def device_bytes(folders: Iterable[pathlib.Path]) -> int:
    """Returns what anybody has written to the block devices of these folders; 0 if they have none."""
    devices = {folder.stat().st_dev for folder in folders}
    files = [pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat") for device in devices]
    return SECTOR_BYTES * sum(int(file.read_text().split()[6]) for file in files if file.exists())


class Meter:
    """Measures processes from its creation on."""

    def __init__(self, pids: Sequence[int]) -> None:
        self.pids = pids
        self.cpu = cpu_seconds(*pids)
        self.jit = sum(thread_seconds(pid, *JIT_THREADS) for pid in pids)

    def per_message(self, messages: int) -> Figures:
        """Returns the CPU time, and for JVMs the part of their compilers."""
        now = Meter(self.pids)
        return {
            "cpu_us": 1e6 * (now.cpu - self.cpu) / messages,
            **({"jit_us": 1e6 * (now.jit - self.jit) / messages} if now.jit else {}),
        }
