"""Brokers roll from the last release to this one while an application is released."""

import os
import signal

import pytest

import cluster as e2e
import configured
from delivery import SOON, Client, command
from releases.applications import GO, JAVA, Application, process

pytestmark = pytest.mark.upgrade


class Rolled(configured.Brokers):
    """Three brokers, of which those in `are_old` run the last release."""

    def __init__(self, folder, old):
        super().__init__(folder, {})
        configured.share_name_server(self)
        self.old, self.are_old, self.all_serve_grpc = old, set(self.all_nodes), True

    def binary_of(self, name):
        return self.old if name in self.are_old else e2e.binary()

    def upgrade(self, name):
        self.end([name], signal.SIGTERM)
        self.are_old.remove(name)
        self.restart(name)
        self.await_ready()
        self.await_caught_up(name)

    def has_newest_level(self):
        return all(one["featureLevel"] == one["featureLevelMax"] for one in map(self.status, self.all_nodes))


@pytest.fixture
def rolled():
    old = os.environ.get("RAFTMQ_RELEASED_BINARY")
    assert old, "RAFTMQ_RELEASED_BINARY must name an earlier broker: see tests/README.md"
    with e2e.temporary_folder() as folder:
        brokers = Rolled(folder, old)
        try:
            brokers.start()
            yield brokers
            assert not brokers.deaths
        finally:
            brokers.stop()


def test_members_that_differ_lose_nothing_in_a_roll_and_skips_are_counted_after_it(rolled, tmp_path):
    with process(JAVA, rolled, tmp_path) as java, process(GO, rolled, tmp_path) as go, Application(rolled) as app:
        app.start(go, "old", "paid")
        app.start(java, "new", "paid || refunded")
        app.await_rebalance("paid")
        leader = rolled.await_leader()
        for name in sorted(rolled.all_nodes, key=lambda name: name == leader):
            sent = app.send("paid", 20)
            rolled.upgrade(name)
            sent |= app.send("paid", 20)
            assert app.delivered(sent) == 40, f"around the upgrade of {name}"
        e2e.await_that("the new feature level", SOON, rolled.has_newest_level)

        app.await_members(2)
        app.await_rebalance("paid")
        sent = app.send("refunded", 20)
        assert app.delivered(app.send("paid")) == 4
        with Client(rolled) as admin:
            admin.await_lag(app.name, 0)
        assert (len(sent & set(app.got())), app.skipped()) == (10, 10)

        leader = rolled.await_leader()
        rolled.kill(leader)
        rolled.restart(leader)
        rolled.await_ready()
        app.stop("old")
        app.await_rebalance("paid")
        app.await_members(1)
        assert app.skipped() == 10
        replayed = app.replay()
        assert replayed.returncode == 0, replayed.stderr
        assert app.delivered(sent) == 20


def test_a_lane_opens_only_after_the_roll_and_then_outlasts_a_failover(rolled, tmp_path):
    with process(JAVA, rolled, tmp_path) as java, Application(rolled) as app:
        app.start(java, "base", "*")
        app.await_rebalance("paid")
        opening = ["lane", "open", app.name, "gray", "--mark", "env=gray"]
        for name in rolled.all_nodes:
            refusal = command(rolled, *opening)
            reason = "has no lanes" if rolled.await_leader() in rolled.are_old else "feature level 20"
            assert (refusal.returncode, reason in refusal.stderr) == (1, True), refusal.stderr
            assert app.delivered(app.send("paid", env="gray")) == 4
            rolled.upgrade(name)
        e2e.await_that("the new feature level", SOON, rolled.has_newest_level)

        assert command(rolled, *opening).returncode == 0
        marked = app.send("paid", 20, env="gray")
        leader = rolled.await_leader()
        rolled.kill(leader)
        rolled.restart(leader)
        rolled.await_ready()
        assert app.delivered(app.send("paid")) == 4
        assert not marked & set(app.got())
        # A removal needs the filters of the base, which its next heartbeat tells the restarted broker.
        app.await_members(1)
        removal = command(rolled, "lane", "remove", "gray", "--yes")
        assert removal.returncode == 0, removal.stderr
        assert app.delivered(marked) == 20
