"""Finds and runs the programs that `tests/install` has built."""

import contextlib
import ctypes
import os
import pathlib
import select
import signal
import subprocess
from collections.abc import Iterator, Sequence

import cluster as e2e

INSTALLED = pathlib.Path(os.environ.get("RAFTMQ_CACHE") or pathlib.Path.home() / ".cache/raftmq") / "speed"

PR_SET_PDEATHSIG = 1


def installed(name: str) -> pathlib.Path:
    if not (INSTALLED / name).exists():
        raise e2e.Broken(f"{INSTALLED / name} is missing; run tests/install peers")
    return INSTALLED / name


@contextlib.contextmanager
def running(command: Sequence[object], log: pathlib.Path, talks: bool = False) -> Iterator[subprocess.Popen[str]]:
    """Yields a process that is killed afterwards, or when this one dies. If it `talks`, its output is a pipe."""
    with log.open("a") as output:
        process = subprocess.Popen(
            [str(word) for word in command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE if talks else output,
            stderr=output,
            text=True,
            # SIGTERM would not end a paused process.
            preexec_fn=lambda: ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL),
        )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def read_line(process: subprocess.Popen[str], log: pathlib.Path, seconds: float) -> str:
    """Returns the answer of a process that prints one line at a time."""
    assert process.stdout
    line: str = process.stdout.readline() if select.select([process.stdout], [], [], seconds)[0] else ""
    if not line:
        raise e2e.Broken(f"{log.stem} ended, or was silent for {seconds} s: {log.read_text()[-1000:]}")
    return line
