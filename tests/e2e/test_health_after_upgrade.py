"""What an earlier release stored by mistake does not make a cluster look unhealthy."""

import itertools
import os

import pytest

import cluster as e2e
import names
from delivery import SOON, Client
from test_health import await_health

pytestmark = pytest.mark.upgrade

LIST_NAMES = 21107


def test_followers_that_0_3_0_took_for_broker_names_are_not_missed():
    numbers = itertools.count()

    def known(name):
        with Client(cluster[name]) as client:
            # A new group makes it ask for the other names of the topic.
            client.pop(f"G{next(numbers)}", "T")
            return client.ok(LIST_NAMES, {})[0].get("brokerNames", "")

    with names.running(sendThroughFollowers="true", sendThroughFollowersTopics="*") as cluster:
        for name in "ab":
            cluster.define(name, 3).binary_of = lambda _: os.environ["RAFTMQ_LEVEL_14_BINARY"]
            cluster.start(name)
        cluster.run("topic create T")
        e2e.await_that("the name of a follower to be recorded", SOON, lambda: "@" in known("b"))
        for name in "ab":
            cluster.kill(name)
            del cluster[name].binary_of
            cluster.start(name)
        assert [one["broker"] for one in await_health(cluster, "healthy")["brokers"]] == ["a", "b"]
        assert "@" not in known("b")
