"""`raftmq bench` must count what the brokers have really stored."""

import json
import subprocess

import pytest

import cluster as e2e
import configured

pytestmark = pytest.mark.e2e


def bench(*arguments):
    line = [e2e.binary(), "bench", *map(str, arguments), "--format", "json"]
    return subprocess.run(line, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture(scope="module")
def name_server():
    # A single broker has no election that could fail a send.
    with configured.running_brokers({}, configured.share_name_server, count=1) as brokers:
        yield brokers.name_server()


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


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--batch 4096 --size 1024", "a batch holds at most 4 MiB"),
        ("--stamp --size 19", "--stamp needs a --size of at least 20"),
        ("--batch 2 --transactions", "cannot be used with"),
    ],
)
def test_an_impossible_load_is_refused(name_server, flags, error):
    done = bench("produce", "-n", name_server, *flags.split())
    assert done.returncode != 0 and error in done.stderr
