"""A group with fewer voters than `dLegerPeers` lists stays as its administrator has made it."""

import json
import shutil
import signal
import time

import pytest

import cluster as e2e
import configured
from archived import TIMEOUT, must, run

pytestmark = pytest.mark.e2e

# Longer than a recovered group waits before it takes in a peer, and gives it a vote. Unit: seconds.
TAKE_IN_TIME = 9


def ids(status, kind):
    return [member["id"] for member in status[kind]]


def advice(group, name):
    """Returns the finding of `doctor` about missing voters."""
    findings = json.loads(run("doctor", "-c", group.folder / f"{name}.conf", "--output", "json").stdout)
    (finding,) = (one for one in findings if "fewer voters" in one["finding"])
    return finding["level"], finding["change"]


def test_a_learner_of_a_recovered_group_votes_only_when_it_is_asked_to():
    with configured.running_brokers({}) as group:
        leader, learner = (group.all_nodes[name]["httpAddress"] for name in ("n1", "n2"))
        group.await_all_equal()
        group.end(list(group.all_nodes), signal.SIGTERM)
        shutil.rmtree(group.all_nodes["n2"]["dataDir"])
        must("recover", "--only-survivor", "--accept-loss", "-c", group.folder / "n1.conf")
        group.restart("n1")
        e2e.await_that("the survivor", TIMEOUT, lambda: (group.status("n1") or {}).get("ready"))
        group.restart("n2")
        e2e.await_that("the peer", TIMEOUT, lambda: group.status("n2"))
        must("admin", "add-learner", "--address", leader, learner)
        time.sleep(TAKE_IN_TIME)
        status = group.status("n1")
        assert (ids(status, "voters"), ids(status, "learners")) == ([2], [3])
        # The third peer has not joined. Emptying the folder of the learner would make it a stranger.
        for name in ("n1", "n2"):
            _, change = advice(group, name)
            assert "raftmq admin add" in change
            assert "empty data folders" not in change
        must("admin", "change-voters", "--address", leader, "2,3", "--expect", "2")


def test_doctor_only_warns_of_a_member_that_was_removed():
    with configured.running_brokers({}, count=4) as group:
        leader = group.await_leader()
        gone = next(name for name in group.all_nodes if name != leader)
        must("admin", "remove", "--address", group.all_nodes[leader]["httpAddress"], gone)
        e2e.await_that("the problem", TIMEOUT, lambda: group.status(leader).get("problems"))
        level, change = advice(group, leader)
        assert level == "warning"
        assert "take them off the list" in change
        assert "empty data folders" not in change
