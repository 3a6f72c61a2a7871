"""The runner of mutants leaves none out, and their checks exist. Nothing is compiled here."""

import math
import os
import signal
import subprocess
import sys
import tomllib

import pytest

import cluster as e2e
from mutants import run

pytestmark = pytest.mark.e2e


def test_consecutive_seeds_reach_every_mutant():
    mutants, size = run.all_mutants(), 40
    samples = [run.sample(mutants, size, 7 + step) for step in range(math.ceil(len(mutants) / size))]
    assert {len(set(sample)) for sample in samples} == {size}
    assert set().union(*samples) == set(mutants)
    assert len(run.sample(mutants, len(mutants) + 1, 7)) == len(mutants)


def test_the_check_of_every_mutant_exists():
    def manifest(folder):
        return tomllib.loads((run.REPOSITORY / folder / "Cargo.toml").read_text())

    packages = {each["package"]["name"]: each for each in map(manifest, manifest(".")["workspace"]["members"])}
    named = {name for mutant in run.all_mutants() for name in mutant.checks}
    for check in (run.CHECKS[name] for name in named):
        if isinstance(check, run.Lives):
            continue
        if check.is_cargo:
            package = packages[check.run[check.run.index("--package") + 1]]
            if "--test" in check.run:
                assert check.run[check.run.index("--test") + 1] in [test["name"] for test in package["test"]]
        else:
            assert (run.REPOSITORY / check.run[1]).is_file()


def test_mutants_that_a_time_limit_cuts_off_count_as_failed(tmp_path):
    cargo, began = tmp_path / "cargo", tmp_path / "began"
    cargo.write_text(f"#!/bin/sh\ntouch '{began}'\nexec sleep 120\n")
    cargo.chmod(0o755)
    environment = {
        **os.environ,
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "RAFTMQ_CACHE": str(tmp_path),
        "RAFTMQ_MUTANTS_SAMPLE": "3",
        "RAFTMQ_MUTANTS_SEED": "5",
        "TMPDIR": str(tmp_path),
    }
    command = [sys.executable, run.__file__, "--check", "store"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            e2e.await_that("the first build", e2e.START_TIMEOUT, began.exists)
        finally:
            process.terminate()
        note, *results = process.stdout.read().splitlines()
    assert process.returncode == 128 + signal.SIGTERM
    assert note.startswith("NOTE 3 of ") and note.endswith("RAFTMQ_MUTANTS_SEED=5")
    assert len(set(results)) == len(results) == 3
    assert all(line.startswith("FAIL ") for line in results)
