"""A new member passes through the former memberships of its group while it copies the log."""

import pytest

import cluster as e2e
import names
from archived import must
from delivery import SOON, Client

pytestmark = pytest.mark.e2e


def test_a_new_member_does_not_take_its_leader_for_another_group():
    with names.running() as cluster:
        group = cluster.define("a", 3)
        first, second, third = (node["httpAddress"] for node in group.all_nodes.values())

        def start(name, formation):
            peer = f"{name}-{group.all_nodes[name]['raftAddress']}"
            group.settings |= {"dLegerPeers": peer, "raftFormGroup": formation}
            group.restart(name)
            e2e.await_that(f"{name} to start", SOON, lambda: group.status(name))

        def is_listed(name):
            return group.all_nodes[name]["address"] in cluster.listed().get("a", {}).values()

        start("n1", "peers")
        with Client(group) as client:
            client.topic("Long")
            client.send("Long", *[bytes(1 << 20)] * 150)
        start("n2", "admin")
        must("admin", "add", "--address", first, second)
        must("admin", "transfer", "--address", first)
        e2e.await_that("the new leader's route", SOON, lambda: is_listed("n2"))
        start("n3", "admin")
        must("admin", "add", "--address", second, third)
        e2e.await_that("the new member's route", SOON, lambda: is_listed("n3"))
        assert "another group" not in group.log_of("n3").read_text()
