"""Runs programs that print PASS or FAIL for each of their checks as pytest tests."""

import os
import pathlib
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Sequence

import pytest

import capsule

# The exit code of timeout(1) when the time is up.
TIMED_OUT = 124


def run_checks(command: Sequence[str], seconds: int, inside: capsule.Capsule | None = None) -> None:
    """Fails unless the command ends in time with code 0, at least one PASS line and no FAIL line."""
    # At SIGTERM a script prints where it was and stops its servers. A signal to nsenter would not reach it.
    limited = ["timeout", "--foreground", "--kill-after=60", str(seconds), *command]
    # A file, because a server that outlives the script would keep a pipe open.
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        try:
            code = subprocess.call(
                inside.command(limited) if inside else limited,
                env={**(inside.environment() if inside else os.environ), "PYTHONUNBUFFERED": "1"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        finally:
            output.seek(0)
            lines = output.read().splitlines()
            print(*lines, sep="\n")
    problems = [f"failed: {line.removeprefix('FAIL ')}" for line in lines if line.startswith("FAIL ")]
    if code == TIMED_OUT:
        problems.append(f"it took more than {seconds} s")
    elif code != 0:
        problems.append(f"it exited with {code}")
    elif not any(line.startswith("PASS ") for line in lines):
        problems.append("it checked nothing")
    if problems:
        pytest.fail("\n".join(problems), pytrace=False)


def run_script(folder: pathlib.Path, line: str, seconds: int, inside: capsule.Capsule | None = None) -> None:
    """Runs a Python script of the folder; `line` is its name, followed by its arguments."""
    name, *arguments = shlex.split(line)
    run_checks([sys.executable, str(folder / name), *arguments], seconds, inside)
