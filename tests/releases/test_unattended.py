"""Real clients go through a release that adds a tag and one that drops it. A leader dies, and nobody runs a command."""

import collections
import contextlib

import pytest

import cluster as e2e
import configured
import members
import sdks
from delivery import command
from releases.applications import GO, JAVA, Application, process

pytestmark = pytest.mark.release

GRPC = "sdk52"
# For the heartbeats after a failover, a rebalance, and the 45 s for which the filters must be the same. Unit: seconds.
ARRIVAL = 240


class GrpcInstances:
    """Obeys the orders of `Application` with Java's gRPC push consumer."""

    def __init__(self, driver):
        self.driver, self.clients, self.bodies = driver, {}, collections.defaultdict(list)

    def tell(self, order, instance, group=None, _kind=None, tags=None):
        if order == "stop":
            self.clients[instance].do("close")
        else:
            self.clients[instance] = self.driver.consumer("push", group, group, filter=tags)

    def got(self, instance):
        while not self.clients[instance].inbox.empty():
            self.bodies[instance].append(self.clients[instance].inbox.get()["body"])
        return self.bodies[instance]


@contextlib.contextmanager
def instances(client, brokers, folder):
    if client != GRPC:
        with process(client, brokers, folder) as host:
            yield host
        return
    endpoints = ";".join(node["grpcAddress"] for node in brokers.all_nodes.values())
    with sdks.running_driver(GRPC, folder, endpoints=endpoints, timeout=20) as driver:
        yield GrpcInstances(driver)


def fail_over(app):
    """Returns when the new leader has heard of both instances."""
    leader = app.brokers.await_leader()
    app.brokers.kill(leader)
    app.brokers.restart(leader)
    app.brokers.await_ready()
    e2e.await_that("both instances", members.TIMEOUT, lambda: len(app.group()["members"]) == 2)


@pytest.mark.parametrize("is_ordered", [False, True], ids=["plain", "ordered"])
@pytest.mark.parametrize("client", [JAVA, GO, GRPC])
def test_nothing_is_missing_when_a_tag_is_added_and_dropped(client, is_ordered, tmp_path):
    with contextlib.ExitStack() as stack:
        brokers = stack.enter_context(configured.running_brokers({}, configured.share_name_server))
        host, app = stack.enter_context(instances(client, brokers, tmp_path)), stack.enter_context(Application(brokers))
        assert command(brokers, "group", "create", app.name, "--orderly", str(is_ordered).lower()).returncode == 0

        def await_all(sent):
            e2e.await_that("all messages", ARRIVAL, lambda: sent <= set(app.got()))

        def await_commits():
            e2e.await_that("the end of the lag", ARRIVAL, lambda: app.ask("group", "lag", app.name)["lag"] == 0)

        app.start(host, "first", "paid")
        await_all(sent := app.send("paid"))
        app.start(host, "second", "paid || refunded")
        app.await_members(2)
        refunds = app.send("refunded", 20)
        sent |= app.send("paid", 20)
        fail_over(app)
        refunds |= app.send("refunded", 20)
        sent |= app.send("paid", 20)
        app.stop("first")
        await_all(sent | refunds)
        assert not refunds & set(app.got("first"))
        # A retry that is not committed would come again, to whichever instance takes its queue.
        await_commits()

        app.start(host, "third", "paid")
        app.await_members(2)
        app.send("refunded", 20)
        sent |= app.send("paid", 20)
        fail_over(app)
        app.stop("second")
        await_all(sent | app.send("paid", 20))
        await_commits()
        assert not refunds & set(app.got("third"))
        got = app.got()
        print(f"NOTE {client}, {is_ordered=}: {len(set(got))} messages, {len(got) - len(set(got))} duplicates")
