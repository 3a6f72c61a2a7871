"""Tools leave the messages of a running group alone, and say what limits a replay."""

import itertools
import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import cluster as e2e
import messaging
import names
from console import Page, Visitor
from delivery import SOON

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("tools")]

NUMBERS = itertools.count()
INCOMPLETE, UNORDERED = "already deleted", "Replay an ordered topic"


@pytest.fixture(scope="module")
def cluster():
    with names.running(consoleWriteEnable="true") as running:
        running.add("a", 3, raftElectionTimeoutMinMs=1000, raftElectionTimeoutMaxMs=1500)
        running.add("b", embeddedNamesrvPort="none")
        running.await_current()
        yield running


def create(cluster, options=""):
    """Returns the name of a topic, and of a group that reads it from the beginning."""
    name = f"orders{next(NUMBERS)}"
    cluster.run(f"topic create {name} --queues 2 {options}")
    cluster.run(f"group create {name}")
    cluster.run(f"group reset {name} {name} --to earliest --yes")
    return name


def follower(cluster):
    leader = cluster["a"].await_leader()
    return next(node for name, node in cluster["a"].all_nodes.items() if name != leader)


def moment():
    """Returns a time that lies strictly between what was sent before and what is sent next."""
    time.sleep(1.1)
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    time.sleep(0.1)
    return now


@pytest.mark.parametrize("options", ["", "--tag other", "--broker b"])
def test_consume_leaves_a_group_alone_whose_member_uses_grpc_at_a_follower(cluster, options):
    name = create(cluster)
    cluster.run(f"produce {name} --body one --count 8")
    with messaging.Client(follower(cluster)["grpcAddress"]) as client:
        messaging.ok(client.consumer(name, name))
        e2e.await_that("the member", SOON, lambda: cluster.result(f"group lag {name}")["members"] == 1)
        assert "are running" in cluster.run(f"consume {name} --group {name} {options}", 1).stderr
    assert cluster.result(f"group lag {name}")["lag"] == 8


def test_a_replay_says_when_its_first_messages_are_gone(cluster):
    name, before = create(cluster), moment()
    replays = (f"group reset {name} {name} --to", f"consume {name} --from")
    cluster.run(f"produce {name} --body old --count 8")
    assert not any("warning" in cluster.run(f"{replay} {before}").stderr for replay in replays)
    moment()
    cluster.run(f"topic purge {name} --yes")
    after = moment()
    cluster.run(f"produce {name} --body new --count 8")
    for replay in replays:
        assert INCOMPLETE in cluster.run(f"{replay} {before}").stderr
        assert "warning" not in cluster.run(f"{replay} {after}").stderr


def test_a_resize_has_a_preview_and_a_replay_across_it_a_warning(cluster):
    name, before = create(cluster, "--type fifo --attribute resize.wait=1s"), moment()
    cluster.run(f"produce {name} --body old --message-group one")
    visitor = Visitor(follower(cluster)["httpAddress"])
    fields = dict(Page(visitor.get(f"/topic?name={name}")).forms)["/topic/put"]
    status, text = visitor.send("/topic/put", fields | {"read_queues": 3, "write_queues": 3, "perm": 6})
    assert status == 200 and f"waits for the unconsumed messages of {name}" in text
    assert cluster.queues(name) == "a:2 b:2"

    cluster.run(f"consume {name} --group {name}")
    assert visitor.send(*Page(text).forms[0])[0] == 303
    e2e.await_that("the resize", SOON, lambda: cluster.queues(name) == "a:3 b:3")
    e2e.await_that("a warning", SOON, lambda: UNORDERED in cluster.run(f"consume {name} --from {before}").stderr)
    assert UNORDERED in cluster.run(f"group reset {name} {name} --to earliest").stderr
    assert UNORDERED not in cluster.run(f"group reset {name} {name} --to {moment()}").stderr


def test_an_ordered_topic_is_replayed_in_two_parts_that_each_keep_a_key_in_one_queue(tmp_path):
    (tmp_path / "archive").mkdir()
    settings = {"archiveUrl": f"file://{tmp_path}/archive", "archiveIntervalMillis": 200}
    with names.running("a", "b", **settings) as cluster, ThreadPoolExecutor() as pool:
        name, sent = create(cluster, "--type fifo --attribute resize.wait=1s"), []

        def read(line):
            found = [json.loads(one) for one in cluster.run(f"consume {line} -o json").stdout.splitlines()]
            places = {(one["body"].split()[0], one["broker"], one["queue"]) for one in found}
            assert len(places) == len({key for key, *_ in places}), places
            return [one["body"] for one in found]

        with messaging.Client(cluster["a"].all_nodes["n1"]["grpcAddress"]) as producer:

            def send_round():
                for key in "abcdefg":
                    body = f"{key} {len(sent)}"
                    if messaging.code(producer.send(messaging.message(name, body.encode(), message_group=key))) == "OK":
                        sent.append(body)

            cluster.run(f"group delete {name} --yes")
            e2e.await_that("the first sends", SOON, lambda: send_round() or len(sent) > 20)
            resize = pool.submit(cluster.run, f"topic resize {name} --queues 3")
            e2e.await_that("the resize", SOON, lambda: send_round() or resize.done())
            resize.result()
            send_round()

        (resized,) = re.findall(r"\d{4}-\S+Z", cluster.run(f"consume {name}").stderr)
        source, end = f"restore -c {cluster['a'].folder}/n1.conf --topic {name} --all-brokers", f"--to {resized}"
        e2e.await_that("the archive", SOON, lambda: cluster.command(f"{source} --into All --append").returncode == 0)
        cluster.run(f"{source} --into Old {end}")
        assert sorted(read("Old") + read(f"{name} --from {resized}")) == sorted(sent)


def test_a_pause_is_shown_beside_the_lag(cluster):
    name, visitor = create(cluster), Visitor(follower(cluster)["httpAddress"])
    cluster.run(f"produce {name} --body one")
    assert cluster.result(f"group lag {name}")["paused"] is False
    cluster.run(f"group update {name} --enabled false")
    assert cluster.result(f"group lag {name}")["paused"] is True
    for line in ("group lag", f"group lag {name}"):
        assert f"Group {name} is paused" in cluster.run(line).stderr
    for path in ("/groups", f"/group?name={name}", f"/topic?name={name}"):
        e2e.await_that(path, SOON, lambda path=path: "paused" in visitor.get(path).lower())
    series = "raftmq_group_paused{"
    e2e.await_that(series, SOON, lambda: any(series in one and name in one for one, _ in cluster["b"].metrics("n1")))
