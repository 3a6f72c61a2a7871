"""Brokers roll from the last release to this one, and then rise from the floor, while an application is released."""

import pytest

import cluster as e2e
from delivery import SOON, Client, command
from releases.applications import GO, JAVA, Application, process
from support import rolls

pytestmark = pytest.mark.upgrade


@pytest.fixture
def rolled():
    with rolls.running(rolls.earlier_broker(), raftFeatureLevelMax=rolls.LEVEL_FLOOR) as brokers:
        yield brokers


def test_members_that_differ_lose_nothing_in_a_roll_and_skips_are_delivered_after_it(rolled, tmp_path):
    with process(JAVA, rolled, tmp_path) as java, process(GO, rolled, tmp_path) as go, Application(rolled) as app:
        app.start(go, "old", "paid")
        app.start(java, "new", "paid || refunded")
        app.await_rebalance("paid")
        for name in rolled.leader_last():
            sent = app.send("paid", 20)
            rolled.roll(name)
            sent |= app.send("paid", 20)
            assert app.delivered(sent) == 40, f"around the upgrade of {name}"
        rolled.stop_holding()

        app.await_members(2)
        app.await_rebalance("paid")
        sent = app.send("refunded", 20)
        assert app.delivered(app.send("paid")) == 4
        with Client(rolled) as admin:
            admin.await_lag(app.name, 10)
        assert (len(sent & set(app.got())), app.skipped()) == (10, 10)

        leader = rolled.await_leader()
        rolled.kill(leader)
        rolled.restart(leader)
        rolled.await_ready()
        app.stop("old")
        app.await_rebalance("paid")
        app.await_members(1)
        e2e.await_that("the skipped messages", 2 * SOON, lambda: sent <= set(app.got()))


def test_the_counted_skips_and_the_open_lane_of_the_last_release_are_delivered_after_the_roll(tmp_path):
    with (
        rolls.running(rolls.earlier_broker()) as brokers,
        process(JAVA, brokers, tmp_path) as java,
        Application(brokers) as app,
    ):
        app.start(java, "old", "paid")
        app.start(java, "new", "paid || refunded")
        app.await_rebalance("paid")
        assert command(brokers, "lane", "open", app.name, "gray", "--mark", "env=gray").returncode == 0
        skipped, marked = app.send("refunded", 20), app.send("paid", 8, env="gray")
        assert app.delivered(app.send("paid")) == 4
        assert app.skipped() == 10
        for name in brokers.leader_last():
            brokers.roll(name)
        brokers.await_level(rolls.LEVEL_MAX)
        app.stop("old")
        e2e.await_that("the skipped messages", 3 * SOON, lambda: skipped <= set(app.got()))
        assert not marked & set(app.got())
        removal = command(brokers, "lane", "remove", "gray", "--yes")
        assert removal.returncode == 0, removal.stderr
        assert app.delivered(marked) == 8


def test_a_lane_opens_only_after_the_rise_and_then_outlasts_a_failover(rolled, tmp_path):
    with process(JAVA, rolled, tmp_path) as java, Application(rolled) as app:
        app.start(java, "base", "*")
        app.await_rebalance("paid")
        opening = ["lane", "open", app.name, "gray", "--mark", "env=gray"]
        for name in rolled.all_nodes:
            refusal = command(rolled, *opening)
            assert (refusal.returncode, "feature level 20" in refusal.stderr) == (1, True), refusal.stderr
            assert app.delivered(app.send("paid", env="gray")) == 4
            rolled.roll(name)
        rolled.stop_holding()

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
