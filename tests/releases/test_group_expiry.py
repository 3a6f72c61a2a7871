"""Consumer groups that expire, and lanes that are forgotten, in real time. The simulation covers their faults."""

import json
import time

import pytest

import cluster as e2e
import names
from delivery import SOON, Client

pytestmark = [pytest.mark.e2e, pytest.mark.release]

INSTANCES = 1000
# The shortest time that a pattern may have. Unit: seconds.
EXPIRY = 600


@pytest.mark.timeout(3 * EXPIRY)
def test_a_thousand_instances_leave_nothing_behind():
    with names.running("a", "b", groupExpiry=f"cache-*:{EXPIRY}s") as cluster:
        for topic in ["T", "Other"]:
            cluster.run(f"topic create {topic} --queues 1")
        for line in ["cache-shared", "cache-paused --enabled false", "cache-kept --attribute expiry=never", "g"]:
            cluster.run(f"group create {line}")
        cluster.run("group reset g T --to earliest --yes")
        for line in ["cache-lane --mark env=gray", "busy --mark env=blue"]:
            cluster.run(f"lane open g {line}")
        began = time.monotonic()
        with Client(cluster["a"]) as first, Client(cluster["b"]) as second:
            for number, client in enumerate([first, second] * (INSTANCES // 2)):
                client.send("T", b"changed")
                (message,) = client.pop(f"cache-{number}", "T", maxMsgNums=1)
                if number % 10 == 0:
                    client.send_back(f"cache-{number}", message, delay_level=-1)
            assert first.try_send("T", b"forgotten", {"env": "gray"})["code"] == 0

        def groups():
            with Client(cluster["b"]) as client:
                client.pull("cache-used", "T")
                client.send("T", b"of the base")
            with Client(cluster["a"]) as canary:
                canary.pull("cache-lane", "Other")
            return sorted(row["group"] for row in cluster.result("group list"))

        while time.monotonic() - began < EXPIRY - 15:
            assert len(groups()) == INSTANCES + 7
            time.sleep(10)
        problems = json.loads(cluster.command("health -o json").stdout)["problems"]
        (forgotten,) = [one["message"] for one in problems if one["reason"] == "LaneForgotten"]
        assert "cache-lane is a lane with messages of T that" in forgotten
        assert dict(cluster["a"].metrics("n1"))['raftmq_lane_forgotten_messages{group="cache-lane"}'] > 0

        kept = ["busy", "cache-kept", "cache-lane", "cache-paused", "cache-used", "g"]
        e2e.await_that("the expiry", 5 * SOON, lambda: groups() == kept)
        assert {row["group"] for row in cluster.result("group lag")} <= set(kept)

        def traces():
            texts = [cluster.run("topic list --all").stdout, json.dumps(cluster.ask_name_server(206, {}))]
            for brokers in cluster.names.values():
                texts += [series for series, _ in brokers.metrics(brokers.await_leader())]
            return [text for text in texts if any(f"cache-{digit}" in text for digit in range(10))]

        e2e.await_that("the last topics and metrics to go", 2 * SOON, lambda: not traces())
