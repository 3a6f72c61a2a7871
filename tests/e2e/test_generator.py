"""`raftmq bench` must count what the brokers have really stored."""

import concurrent.futures
import json
import signal
import subprocess

import pytest

import cluster as e2e
import configured
import names
import remoting
from delivery import SOON

pytestmark = pytest.mark.e2e


def bench(*arguments):
    line = [e2e.binary(), "bench", *map(str, arguments), "--format", "json"]
    return subprocess.run(line, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture(scope="module")
def brokers():
    # A single broker has no election that could fail a send.
    with configured.running_brokers({}, configured.share_name_server, count=1) as running:
        yield running


@pytest.fixture
def name_server(brokers):
    return brokers.name_server()


def test_batches_are_stored_as_counted_and_logged(name_server, tmp_path):
    place = ["-n", name_server, "-t", "batches"]
    load = ["produce", *place, "--batch", 7, "--stamp", "-c", 2, "-i", 3, "-m", 100, "--timeout-ms", 60_000]
    # Answers are decoded fully only for the log.
    for logging in ([], ["--ack-log", tmp_path / "sent"]):
        report = json.loads(bench(*load, *logging).stdout)
        assert (report["messages"], report["failed"], report["batch"]) == (105, 0, 7)
    report = json.loads(bench("consume", *place, "--until-empty", "-m", 999, "--message-log", tmp_path / "read").stdout)
    assert (report["messages"], report["sizeBytes"]) == (210, 128)
    sent, read = (set((tmp_path / name).read_text().splitlines()) for name in ("sent", "read"))
    assert len(sent) == 105 and sent < read
    assert len({line.split()[0] for line in read}) == 210


@pytest.mark.parametrize("way", ["plain", "transactions", "grpc"])
def test_bodies_reach_every_topic(brokers, name_server, tmp_path, way):
    (tmp_path / "bodies").write_bytes(b"a" * 10 + b"\r\n\n" + b"b" * 1000)
    place = ["-n", name_server, "-t", way, "--topics", 4, "--queues", 2]
    grpc = brokers.all_nodes["n1"]["grpcAddress"]
    flags = {"plain": [], "transactions": ["--transactions"], "grpc": ["--grpc", grpc]}
    load = ["-c", 2, "-m", 40, "--bodies", tmp_path / "bodies", "--timeout-ms", 60_000, *flags[way]]
    report = json.loads(bench("produce", *place, *load).stdout)
    assert (report["messages"], report["failed"], report["sizeBytes"]) == (40, 0, 505)
    for reader in (["consume", "-c", 3], ["pop", "-c", 4]):
        report = json.loads(bench(*reader, *place, "--until-empty", "--message-log", tmp_path / "read").stdout)
        assert (report["messages"], report["sizeBytes"]) == (40, 505)
        assert len((tmp_path / "read").read_text().splitlines()) == 40
    last = json.loads(bench("consume", "-n", name_server, "-t", f"{way}-3", "--until-empty").stdout)
    assert last["messages"] == 10


def test_a_consumer_with_a_lag_waits_until_its_messages_are_old(name_server):
    place = ["-n", name_server, "-t", "lag", "--queues", 1]
    bench("produce", *place, "-m", 5)
    done = bench("consume", *place, "--batch", 2, "--lag-ms", 600_000, "-s", 2, "--until-empty")
    report = json.loads(done.stdout)
    assert (report["messages"], report["reachedEnd"]) == (2, False)
    assert report["seconds"] >= 2


def test_a_refused_receive_among_many_is_counted_and_repeated():
    with configured.running_brokers({"maxPopPollingSize": 35}, configured.share_name_server, count=1) as broker:
        grpc = ["--grpc", broker.all_nodes["n1"]["grpcAddress"]]
        report = json.loads(bench("pop", "-n", broker.name_server(), "--topics", 40, *grpc, "-s", 5).stdout)
    assert report["failures"]["42900 TOO_MANY_REQUESTS"] > 5


@pytest.fixture
def two_names():
    with names.running("a", "b") as cluster:
        cluster.run("topic create T --queues 1")
        e2e.await_that("the route", SOON, lambda: sorted(cluster.queues("T").split()) == ["a:1", "b:1"])
        yield cluster


def stored(cluster, name):
    return remoting.queue_bounds(cluster[name].all_nodes["n1"]["address"], "T", 0)[1]


def test_one_connection_is_enough_to_read_every_broker_name(two_names):
    place = ["-n", two_names.name_server, "-t", "T"]
    bench("produce", *place, "-c", 2, "-m", 20, "--timeout-ms", 60_000)
    grpc = ["--grpc", two_names["a"].all_nodes["n1"]["grpcAddress"]]
    two_names.run("group create old")
    two_names.run("group reset old T --to earliest --yes")
    for reader in (["consume"], ["pop"], ["pop", "-g", "old", *grpc]):
        report = json.loads(bench(*reader, *place, "--until-empty", "-s", SOON).stdout)
        assert (report["messages"], report["reachedEnd"], report["brokerNames"]) == (20, True, ["a", "b"]), reader


def test_a_consumer_waits_for_its_broker_name(two_names):
    place = ["-n", two_names.name_server, "-t", "T"]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        popping = pool.submit(bench, "pop", *place, "-c", 2, "-m", 20, "-s", SOON)
        e2e.await_that("the pops", SOON, lambda: two_names["a"].metric("n1", "raftmq_parked_pulls"))
        two_names.kill("a")
        two_names.start("a")
        bench("produce", *place, "-c", 2, "-m", 20, "--timeout-ms", 60_000)
        assert (stored(two_names, "a"), json.loads(popping.result().stdout)["messages"]) == (10, 20)


@pytest.mark.parametrize("reader", ["consume", "pop"])
def test_a_frozen_broker_name_is_not_taken_for_an_empty_one(two_names, reader):
    two_names["b"].signal(["n1"], signal.SIGSTOP)
    try:
        done = bench(reader, "-n", two_names.name_server, "-t", "T", "--until-empty", "-s", 5)
    finally:
        two_names["b"].signal(["n1"], signal.SIGCONT)
    assert (done.returncode, json.loads(done.stdout)["reachedEnd"]) == (1, False)


def test_an_outage_at_the_end_of_a_run_counts_in_its_time_and_gap(two_names):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        address = two_names["a"].all_nodes["n1"]["address"]
        sending = pool.submit(bench, "produce", "-b", address, "-t", "T", "-s", 8)
        # The second message follows the answer to the first.
        e2e.await_that("a success", SOON, lambda: stored(two_names, "a") > 1)
        two_names.kill("a")
        report = json.loads(sending.result().stdout)
    assert report["seconds"] > 4 and report["gapMaxMs"] > 1_000


def test_topics_with_different_queues_are_refused(name_server):
    bench("produce", "-n", name_server, "-t", "unlike-1", "--queues", 3, "-m", 1)
    done = bench("consume", "-n", name_server, "-t", "unlike", "--topics", 2, "--until-empty")
    assert done.returncode != 0 and "unlike-0 and unlike-1 have different queues" in done.stderr


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--batch 4096 --size 1024", "a batch holds at most 4 MiB"),
        ("--stamp --size 19", "--stamp needs a --size of at least 20"),
        ("--batch 2 --transactions", "cannot be used with"),
        ("--bodies /dev/null", "no line to send"),
    ],
)
def test_an_impossible_load_is_refused(name_server, flags, error):
    done = bench("produce", "-n", name_server, *flags.split())
    assert done.returncode != 0 and error in done.stderr
