"""A new group misses nothing, whether or not other topics have filled a segment before it comes."""

import contextlib

import pytest

import cluster as e2e
import messaging
import names
from delivery import SOON, Client
from releases.raw_member import Member

pytestmark = pytest.mark.e2e

SEGMENT_BYTES = 1 << 20


@pytest.fixture
def cluster():
    settings = {"mappedFileSizeCommitLog": SEGMENT_BYTES, "maxMessageSize": SEGMENT_BYTES // 4}
    with names.running("a", groupExpiry="cache-*:1h", **settings) as running:
        running.run("topic create Other --queues 1")
        yield running


def fill_a_segment(client):
    client.send("Other", *[bytes(SEGMENT_BYTES // 8)] * 18)


def received(cluster, group):
    with messaging.Client(cluster["a"].all_nodes["n1"]["grpcAddress"]) as client:
        e2e.await_that("the route", SOON, lambda: messaging.code(client.route("T")) == "OK")
        return len(client.receive(group, "T").messages)


@pytest.mark.parametrize("is_busy", [False, True], ids=["quiet", "busy"])
def test_the_first_grpc_group_of_a_topic_gets_all_its_messages(cluster, is_busy):
    cluster.run("topic create T --queues 1")
    with Client(cluster["a"]) as client:
        client.send("T", *[b"order"] * 10)
        if is_busy:
            fill_a_segment(client)
    assert received(cluster, "billing") == 10


@pytest.mark.parametrize(("earlier", "group"), [("billing", "audit"), (None, "cache-1")])
def test_a_later_group_and_one_that_expires_do_not_get_the_history(cluster, earlier, group):
    cluster.run("topic create T --queues 1")
    with Client(cluster["a"]) as client:
        if earlier:
            client.group(earlier)
            client.commit(earlier, "T", 0)
        client.send("T", *[b"order"] * 10)
        fill_a_segment(client)
    # A pop from the end begins with the newest message, as in RocketMQ.
    assert received(cluster, group) == 1


@pytest.mark.parametrize("topic_comes_later", [False, True])
def test_a_consumer_that_dies_before_its_first_commit_begins_where_it_had_joined(cluster, topic_comes_later):
    with Client(cluster["a"]) as client, contextlib.ExitStack() as first_run:
        if not topic_comes_later:
            client.topic("T")
            client.send("T", *[b"old"] * 3)
            fill_a_segment(client)
        first_run.enter_context(Member(cluster["a"], "g", "*"))
        client.topic("T")
        client.send("T", *[b"new"] * 5)
        first_run.close()
        fill_a_segment(client)
        with Member(cluster["a"], "g", "*") as member:
            # Without an offset, it chooses the end. The first pull takes it back.
            begin = member.offset("g", "T")
            text, offset = member.fetch((5 if topic_comes_later else 8) if begin is None else begin)
            assert (text or member.fetch(offset)[0]) == "new" * 5
