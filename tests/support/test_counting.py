"""The last line of tests/run must include the tests that a time limit cut off."""

import os
import pathlib
import subprocess
import sys

import pytest

pytestmark = pytest.mark.e2e

TESTS = pathlib.Path(__file__).resolve().parents[1]
WHOLE = "running 2 tests\ntest a ... ok\ntest b ... FAILED\ntest result: FAILED. 1 passed; 1 failed; 0 ignored\n"
CUT_OFF = "running 5 tests\ntest a ... ok\ntest b ... FAILED\ntest c ... ignored, a benchmark\n"


def count(log):
    counted = subprocess.run(["awk", "-f", TESTS / "count.awk"], input=log, capture_output=True, text=True, check=True)
    return tuple(map(int, counted.stdout.split()))


@pytest.mark.parametrize(
    ("log", "passed_failed_open"),
    [(WHOLE, (1, 1, 0)), (CUT_OFF, (1, 1, 2)), (CUT_OFF + WHOLE + "PASS one\nFAIL two\n", (3, 3, 2))],
    ids=["whole", "cut off", "crashed before others"],
)
def test_tests_of_cargo_and_lives_that_were_announced_are_counted(log, passed_failed_open):
    assert count(log) == passed_failed_open


@pytest.mark.parametrize("workers", ["0", "1"])
def test_tests_of_pytest_that_an_interrupt_leaves_count_as_failed(workers, tmp_path):
    (tmp_path / "test_three.py").write_text(
        "def test_first(): pass\ndef test_second(): raise KeyboardInterrupt\ndef test_third(): pass\n"
    )
    command = [sys.executable, "-m", "pytest", "-p", "support.report", "--checks", "--quiet", "--numprocesses", workers]
    environment = {**os.environ, "PYTHONPATH": str(TESTS), "PYTEST_ADDOPTS": ""}
    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert count(ran.stdout) == (1, 2, 0), ran.stdout
