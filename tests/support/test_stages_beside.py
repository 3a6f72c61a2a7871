"""tests/run must report the true result of a stage that ends long before the stages beside it."""

import os
import pathlib
import shutil
import subprocess

import pytest

pytestmark = pytest.mark.e2e

TESTS = pathlib.Path(__file__).resolve().parents[1]
DISPATCH = "case ${1:-} in\n"
# The second stage offers the process ID of the first to each new process, as the kernel does once its IDs wrap around.
# It starts no process while it does so, so the next one is a child of the runner.
STAGES = """
check_machine() { :; }
install_ahead() { :; }
stage_sim() {
  echo "PASS a life"
  return "$SIM_STATUS"
}
stage_compat() {
  until grep -q PASS "$logs/sim.log"; do sleep 0.1; done
  mkfifo "$logs/silent"
  for _ in {1..200}; do
    echo $((RAFTMQ_TEST_BESIDE - 1)) >/proc/sys/kernel/ns_last_pid || return 1
    read -rt 0.01 <>"$logs/silent"
  done
  echo "PASS a client"
}
"""


@pytest.mark.parametrize(
    ("status", "ending"),
    [(0, ["2 passed, 0 failed"]), (3, ["sim: exit status 3", "2 passed, 1 failed"])],
    ids=["passes", "fails"],
)
def test_the_exit_status_of_the_simulation_outlasts_the_reuse_of_process_ids(status, ending, tmp_path):
    (tmp_path / "tests").mkdir()
    shutil.copy(TESTS / "count.awk", tmp_path / "tests")
    (tmp_path / "tests/run").write_text((TESTS / "run").read_text().replace(DISPATCH, STAGES + DISPATCH))
    own_ids = ["unshare", "--pid", "--kill-child", "--mount-proc"]
    environment = {**os.environ, "SIM_STATUS": str(status), "RAFTMQ_PROGRAMS": str(tmp_path), "TMPDIR": str(tmp_path)}
    environment.pop("RAFTMQ_KEEP_LOGS", None)
    command = [*own_ids, "bash", "tests/run", "sim", "compat"]
    ran = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False
    )
    after_times = ran.stdout.partition("times: ")[2].splitlines()[1:]
    assert [line for line in after_times if not line.startswith("logs: ")] == ending, ran.stdout + ran.stderr
