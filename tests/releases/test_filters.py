"""Real consumers whose filters change or differ get their messages, or those are counted and replayed."""

import contextlib
import functools
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import cluster as e2e
import configured
import members
from delivery import SOON, Client
from releases.applications import GO, JAVA, Application, process

# After this time, `health` reports a shared client id. Unit: seconds.
SHARED_FOR = 120

QUICK = [pytest.param(client, marks=pytest.mark.compat) for client in (JAVA, GO)]
# Go takes up to 30 s to announce a filter, and as long to follow a reset.
SLOW_IN_GO = [pytest.param(JAVA, marks=pytest.mark.compat), pytest.param(GO, marks=pytest.mark.release)]


@pytest.fixture(scope="module")
def broker():
    with configured.running_brokers({"enablePropertyFilter": "true"}, count=1) as brokers:
        yield brokers


@pytest.fixture(scope="module")
def host(broker):
    """Returns a function that gives the process of a client. Another `number` gives another process."""
    with contextlib.ExitStack() as stack:
        yield functools.cache(lambda client, number=0: stack.enter_context(process(client, broker, broker.folder)))


@pytest.fixture
def app(broker):
    with Application(broker) as application:
        yield application


def release_with_a_new_tag(app, host):
    """Returns how many of 24 messages arrive that are sent after the last old instance has stopped."""
    app.start(host, "old1", "paid")
    app.start(host, "old2", "paid")
    app.await_rebalance("paid")
    app.start(host, "new", "paid || refunded")
    app.await_rebalance("paid")
    # A rebalance raises the versions of all, in any order. This lets an old instance be the last, as it often is.
    app.tell("subscribe", "old2", app.name, "TAG", "paid")
    app.await_rebalance("paid")
    app.stop("old1", "old2")
    app.await_members(1)
    return app.delivered(app.send("refunded", 24), "new")


@pytest.mark.parametrize("client", QUICK)
def test_a_new_tag_arrives_once_the_old_instances_have_stopped(app, host, client):
    assert release_with_a_new_tag(app, host(client)) == 24
    assert app.skipped() == 0


@pytest.mark.release
@pytest.mark.parametrize("client", [JAVA, "client49", GO])
def test_six_releases_with_a_new_tag(broker, host, client):
    counts = []
    for _ in range(6):
        with Application(broker) as app:
            counts.append(release_with_a_new_tag(app, host(client)))
    assert counts == [24] * 6


@pytest.mark.parametrize("client", SLOW_IN_GO)
@pytest.mark.parametrize(
    ("kind", "narrow", "wide"),
    [("TAG", "paid", "paid || refunded"), ("SQL92", "TAGS = 'paid'", "TAGS IN ('paid', 'refunded')")],
    ids=["tags", "sql"],
)
def test_a_running_consumer_widens_its_filter(app, host, client, kind, narrow, wide):
    app.start(host(client), "only", narrow, kind)
    app.await_rebalance("paid")
    app.subscribe("only", wide, kind)
    assert app.delivered(app.send("refunded", 20)) == 20


@pytest.mark.parametrize("client", QUICK)
def test_broadcasting_members_get_their_own_tags(app, host, client):
    tags = ("east", "west")
    for tag in tags:
        app.start(host(client), tag, tag, order="broadcast")
    app.await_members(2)
    sent = {tag: app.send(tag, 20) for tag in tags}
    assert [app.delivered(sent[tag], tag) for tag in tags] == [20, 20]
    assert {tag: set(app.got(tag)) for tag in tags} == sent
    assert app.skipped() == 0


@pytest.mark.parametrize("client", QUICK)
def test_a_chinese_tag(app, host, client):
    app.start(host(client), "only", "已付款")
    app.send("已退款")
    sent = app.send("已付款", 20)
    assert app.delivered(sent) == 20
    assert set(app.got()) == sent


@pytest.mark.parametrize("client", SLOW_IN_GO)
def test_a_new_tag_that_the_old_version_passes_is_counted_and_replayed(app, host, client):
    app.start(host(client), "old", "paid")
    app.start(host(client), "new", "paid || refunded")
    app.await_rebalance("paid")
    sent = app.send("refunded", 20)
    assert app.delivered(app.send("paid")) == 4
    with Client(app.brokers) as admin:
        admin.await_lag(app.name, 10)
    assert len(sent & set(app.got())) == 10
    assert app.skipped() == 10
    assert "10 messages" in e2e.await_that("the report", SOON, lambda: app.problem("MessagesSkipped"))
    refused = app.replay()
    assert refused.returncode == 1 and "different filters" in refused.stderr

    app.stop("old")
    app.await_rebalance("paid")
    replayed = app.replay()
    assert replayed.returncode == 0, replayed.stderr
    assert json.loads(replayed.stdout)["skipped"] == 10
    assert app.delivered(sent) == 20
    assert app.skipped() == 0
    e2e.await_that("the end of the report", SOON, lambda: not app.problem("MessagesSkipped"))


@pytest.mark.release
@pytest.mark.parametrize("client", [JAVA, "client49"])
def test_no_pull_without_a_filter_is_refused_when_a_consumer_starts_under_load(broker, host, client):
    """A start raises the version twice. If a heartbeat is left out, a refusal lasts until the next one, for 30 s."""

    def refusals():
        requests = [(name, value) for name, value in broker.metrics("n1") if name.startswith("raftmq_requests_total{")]
        return sum(value for name, value in requests if "SUBSCRIPTION_NOT_LATEST" in name)

    def produce(app, is_over):
        while not is_over.wait(0.02):
            app.send("paid")

    before, waits = refusals(), []
    for _ in range(47):
        is_over = threading.Event()
        with Application(broker) as app, ThreadPoolExecutor() as pool:
            load = pool.submit(produce, app, is_over)
            try:
                app.start(host(client), "only", "*")
                began = time.monotonic()
                assert app.delivered(app.send("paid")) == 4
                waits.append(time.monotonic() - began)
            finally:
                is_over.set()
            load.result()
    print(f"NOTE 47 starts of {client}: all queues are read after {max(waits):.1f} s at most")
    assert refusals() == before


@contextlib.contextmanager
def twins(app, host, client):
    """Runs a second instance with the name of the first in another process, which gives it the same client id."""
    app.start(host(client), "twin", "*")
    host(client, 1).tell("start", f"{app.name}-twin", app.name, "TAG", "*")
    app.await_members(2)
    first, second = app.group()["members"]
    assert first["clientId"] == second["clientId"] and first["address"] != second["address"]
    yield first["clientId"]
    host(client, 1).tell("stop", f"{app.name}-twin")


@pytest.mark.compat
def test_two_consumers_with_one_client_id_are_both_shown(app, host):
    with twins(app, host, GO):
        assert not app.problem("ClientIdShared")


@pytest.mark.release
@pytest.mark.parametrize("client", [JAVA, GO])
def test_health_names_a_shared_client_id(app, host, client):
    with twins(app, host, client) as client_id:
        report = e2e.await_that("the report", SHARED_FOR + members.TIMEOUT, lambda: app.problem("ClientIdShared"))
        assert client_id in report
