"""A group rolls from the last release to this one and back, under load. tests/run builds that release."""

import shlex

import pytest

import cluster as e2e
from support import rolls
from support.scripts import run_script

# Takes the place of pytest's timeout. Unit: seconds.
TIMEOUT = 900
# Acknowledged messages between two restarts.
MESSAGES = 200


def roll(rounds):
    run_script(e2e.REPOSITORY / "tests/e2e", f"upgrade.py {shlex.quote(rolls.earlier_broker())} {rounds}", TIMEOUT)


@pytest.mark.e2e
@pytest.mark.timeout(0)
def test_one_roll_from_the_last_release():
    roll(1)


@pytest.mark.upgrade
@pytest.mark.timeout(0)
def test_repeated_rolls():
    roll(2)


@pytest.mark.upgrade
def test_a_group_that_is_held_at_the_floor_rolls_forward_and_back_and_then_rises():
    with rolls.running(rolls.earlier_broker(), raftFeatureLevelMax=rolls.LEVEL_FLOOR) as brokers:
        load = e2e.Load(brokers, "rolled")

        def await_messages():
            goal = load.acknowledged() + MESSAGES
            e2e.await_that("messages", e2e.CATCH_UP_TIMEOUT, lambda: load.acknowledged() > goal)

        with e2e.loads(load):
            await_messages()
            for way in ("forward", "back", "forward again"):
                for name in brokers.leader_last():
                    brokers.roll(name)
                    await_messages()
                    assert brokers.levels() == {rolls.LEVEL_FLOOR}, (way, name)
            assert not brokers.are_old
            brokers.stop_holding()
            await_messages()
            load.finish()
        brokers.await_all_equal()
        checks = e2e.Checks()
        e2e.check_topic(checks, brokers, load.topic, load.queues, load.acks(), ordered=True)
        assert not checks.failed
