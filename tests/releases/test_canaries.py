"""A promotion and a rollback with the Java clients of both protocols, under two broker names and with a ledger."""

import collections
import contextlib
import itertools
import json
import threading
import time

import pytest

import cluster as e2e
import members
import names
import sdks
from delivery import SOON

pytestmark = pytest.mark.compat

OPEN = "lane open billing billing_gray --mark color=gray"
SETTINGS = {"messageDelayLevel": " ".join(["2s"] * 18)}


class OverRemoting:
    """Push consumers that pull."""

    def __init__(self, stack, cluster, driver, folder):
        self.java = stack.enter_context(members.running("client55", cluster.name_server, folder, "instances"))

    def start(self, group):
        self.java.tell("start", group, f"{group}@Orders", "TAG", "*")

    def got(self, group):
        return list(self.java.got(group))

    def break_canary(self):
        """Returns once the canary has failed some messages, and has stopped."""
        self.java.tell("fail", "billing_gray")
        e2e.await_that("failures", SOON, lambda: len(set(self.java.got("billing_gray-failed"))) >= 10)
        self.java.tell("stop", "billing_gray")


class OverGrpc:
    def __init__(self, stack, cluster, driver, folder):
        self.driver, self.clients, self.bodies = driver, {}, collections.defaultdict(list)

    def start(self, group):
        self.clients[group] = self.driver.consumer("push", "Orders", group)

    def got(self, group):
        while not self.clients[group].inbox.empty():
            self.bodies[group].append(self.clients[group].inbox.get()["body"])
        return list(self.bodies[group])

    def break_canary(self):
        """Replaces the canary by one that takes some messages, acknowledges none, and stops."""
        self.clients["billing_gray"].do("close")
        broken = self.driver.consumer("simple", "Orders", "billing_gray")
        e2e.await_that("deliveries", SOON, lambda: broken.do("receive", invisible=10) and broken.inbox.qsize() >= 10)
        broken.do("close")


class Ledger(threading.Thread):
    """Sends marked and other messages in turn, and notes when each acknowledged one was under way."""

    def __init__(self, producer):
        super().__init__(daemon=True)
        self.producer, self.acknowledged, self.stops = producer, {}, threading.Event()
        self.start()

    def run(self):
        for number in itertools.takewhile(lambda _: not self.stops.wait(0.02), itertools.count()):
            # A period of three, since the producer takes the four queues in turn.
            color, began = "gray" if number % 3 == 0 else "blue", time.monotonic()
            with contextlib.suppress(sdks.Failed):
                self.producer.send("Orders", f"{color}{number}", color=color)
                self.acknowledged[f"{color}{number}"] = (began, time.monotonic())

    def marked(self, begin, end):
        """Returns the marked messages that were sent wholly in this time."""
        sent = dict(self.acknowledged).items()
        return {body for body, (first, last) in sent if body.startswith("gray") and begin < first and last < end}

    def await_more(self, count=60):
        wanted = len(self.acknowledged) + count
        e2e.await_that("more messages", SOON, lambda: len(self.acknowledged) >= wanted)


def await_end(cluster):
    e2e.await_that("the end of the lane", SOON, lambda: cluster.command("lane list -o json").stdout.strip() == "[]")


def promote(cluster, consumers, ledger):
    before = time.monotonic()
    cluster.run(OPEN)
    opened = time.monotonic()
    consumers.start("billing_gray")
    e2e.await_that("the canary", SOON, lambda: len(consumers.got("billing_gray")) >= 20)
    closing = time.monotonic()
    cluster.run("lane close billing_gray")
    closed = time.monotonic()
    await_end(cluster)

    sent = set(ledger.acknowledged)
    e2e.await_that("all messages", SOON, lambda: sent <= {*consumers.got("billing"), *consumers.got("billing_gray")})
    base, canary = consumers.got("billing"), consumers.got("billing_gray")
    assert ledger.marked(opened, closing) <= set(canary)
    assert not set(canary) & (ledger.marked(0, before) | ledger.marked(closed, time.monotonic()))
    assert all(body.startswith("gray") for body in canary)
    assert len(base + canary) == len(set(base + canary)), "no message comes twice"


def roll_back(cluster, consumers, ledger):
    """The canary of the promotion still runs, and is resumed by the opening."""
    had = len(consumers.got("billing_gray"))
    cluster.run(OPEN)
    e2e.await_that("the canary", SOON, lambda: len(consumers.got("billing_gray")) > had)
    consumers.break_canary()
    ledger.await_more()
    preview = cluster.result("lane remove billing_gray")
    assert preview["messages"] >= 20 and not preview["removed"], preview

    leader = cluster["a"].await_leader()
    killer = threading.Timer(1, cluster["a"].kill, [leader])
    killer.start()
    removal = cluster.command("lane remove billing_gray --yes --wait 40 -o json")
    killer.join()
    if removal.returncode != 0:
        cluster["a"].await_leader([leader])
        removal = cluster.run("lane remove billing_gray --yes --wait 40 -o json")
    assert json.loads(removal.stdout)["removed"]
    await_end(cluster)


@pytest.mark.parametrize("protocol", [OverRemoting, OverGrpc])
def test_no_message_is_missed_at_a_promotion_or_a_rollback(protocol, tmp_path):
    with names.running("a", members=3, **SETTINGS) as cluster, contextlib.ExitStack() as stack:
        cluster.add("b")
        cluster.await_current()
        cluster.run("topic create Orders --queues 2")
        cluster.run("group create billing")
        cluster.run("group reset billing Orders --to earliest --yes")
        endpoints = ";".join(node["grpcAddress"] for node in cluster["b"].all_nodes.values())
        driver = stack.enter_context(sdks.running_driver("sdk52", tmp_path, endpoints=endpoints, timeout=20))
        consumers = protocol(stack, cluster, driver, tmp_path)
        consumers.start("billing")
        ledger = Ledger(driver.producer("Orders"))
        stack.callback(ledger.join)
        stack.callback(ledger.stops.set)
        e2e.await_that("the base", SOON, lambda: len(consumers.got("billing")) >= 20)

        promote(cluster, consumers, ledger)
        roll_back(cluster, consumers, ledger)

        ledger.stops.set()
        ledger.join()

        def processed():
            return consumers.got("billing") + consumers.got("billing_gray")

        e2e.await_that("all messages", 2 * SOON, lambda: set(ledger.acknowledged) <= set(processed()))
        assert all(body.startswith("gray") for body in consumers.got("billing_gray"))
        print(f"NOTE {len(ledger.acknowledged)} acknowledged, {len(processed()) - len(set(processed()))} duplicates")


def test_a_lane_is_not_closed_because_its_wider_grpc_canary_has_stopped(tmp_path):
    with names.running("a") as cluster:
        cluster.run("topic create Orders")
        cluster.run("group create billing")
        cluster.run(OPEN)
        endpoints = cluster["a"].all_nodes["n1"]["grpcAddress"]
        with sdks.running_driver("sdk52", tmp_path, endpoints=endpoints, timeout=20) as driver:
            old = driver.consumer("push", "Orders", "billing", filter="paid")
            canary = driver.consumer("push", "Orders", "billing_gray", filter="paid || refunded")
            e2e.await_that("the canary to be listed", SOON, lambda: cluster.result("lane list")[0]["members"] == 1)
            canary.do("close")
            e2e.await_that(
                "the canary to leave", SOON, lambda: not cluster.result("group show billing_gray")["members"]
            )
            assert "Release the base first" in cluster.run("lane close billing_gray", 1).stderr
            driver.consumer("push", "Orders", "billing", filter="paid || refunded")
            old.do("close")
            cluster.run("lane close billing_gray")
