"""A restore goes on after it was interrupted, and a standby follows its original until it is promoted."""

import json
import os
import time

import pytest

import archived
import cluster as e2e
from archived import background, must, refusal, run
from support import s3, s3_faults
from support.s3_faults import Fault

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("archive_standby")]

REACHED = "raftmq_standby_reached_timestamp_seconds"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with s3.garage(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture
def bucket(server):
    with s3_faults.proxy(server) as bucket:
        yield bucket


@pytest.fixture
def site(tmp_path, bucket):
    with archived.in_bucket(tmp_path, bucket) as site:
        yield site


def note(broker):
    path = broker.store / "restore"
    return json.loads(path.read_text()) if path.exists() else {}


def await_standby(standby, original, name):
    original.backup(name)
    last = f"<secret {original.sent - 1}>".encode()

    def has_it():
        return note(standby).get("reachedMs") and any(
            last in path.read_bytes() for path in standby.store.glob("commitlog/0*")
        )

    e2e.await_that("the standby", archived.TIMEOUT, has_it)


def test_a_killed_restore_continues_and_no_broker_starts_on_half_of_it(site, bucket):
    original = site.original()
    original.send(20, size=100_000)
    original.backup("small")
    original.send(400, size=100_000)
    wanted = original.messages()
    original.backup("all")
    original.kill("n1")

    restored = site.broker("restored")
    restore = ("restore", "-c", restored.conf)
    with bucket.failing(Fault.SLOW_BYTES), background(site.folder / "first.txt", *restore):
        e2e.await_that("some log", archived.TIMEOUT, lambda: len(list(restored.store.glob("commitlog/0*"))) > 6)
    assert "has an unfinished restore" in refusal("broker", "-c", restored.conf)
    assert "has been restored beyond that point" in refusal(*restore, "--backup", "small")
    with bucket.failing(Fault.CUT_REPLY, 0.1):
        # A failure before any progress ends the command, since the bucket may be the wrong one.
        while (done := run(*restore)).returncode != 0:
            assert "repeat the command" in done.stderr
        assert "continuing at" in done.stderr
    restored.start()
    assert restored.messages() == wanted


def test_a_bucket_that_fails_is_not_taken_for_an_empty_one(site, bucket):
    with bucket.failing(Fault.ERROR):
        text = refusal("restore", "-c", site.broker("restored").conf)
    assert "500" in text
    assert "no archive" not in text
    assert s3.SECRET_KEY not in text


def test_a_standby_follows_and_takes_the_rest_when_it_is_promoted(site):
    original, standby = site.original(), site.broker("standby")
    original.send(10)
    original.backup("first")
    with background(site.folder / "follow.txt", "restore", "-c", standby.conf, "--follow") as follower:
        original.send(30, size=100_000)
        await_standby(standby, original, "second")
        assert "is a standby" in refusal("broker", "-c", standby.conf)
        assert standby.status("n1")["role"] == "STANDBY"
        e2e.await_that("the metric", archived.TIMEOUT, lambda: standby.metric("n1", REACHED) > time.time() - 600)
        assert standby.metric("n1", "raftmq_standby_failing") == 0
        unconfirmed = run("restore", "-c", standby.conf, "--promote")
        assert unconfirmed.returncode == 1
        assert "may be lost: what the original has acknowledged after 20" in unconfirmed.stderr
        assert "stop it first" in unconfirmed.stderr

        original.send(10)
        wanted = original.messages()
        original.backup("last")
        original.kill("n1")
        assert follower.poll() is None
        must("restore", "-c", standby.conf, "--promote", "--accept-loss")
        assert follower.wait(archived.TIMEOUT) == 0
    standby.start()
    assert standby.messages() == wanted
    standby.send(1)
    standby.backup("own")
    assert len(standby.timelines()) == 2


def test_a_standby_is_promoted_without_its_bucket_and_its_process(site, bucket):
    original, standby = site.original(), site.broker("standby")
    original.send(10)
    original.backup("first")
    with background(site.folder / "follow.txt", "restore", "-c", standby.conf, "--follow"):
        await_standby(standby, original, "second")
    wanted = original.messages()
    original.kill("n1")
    assert "is a standby" in refusal("restore", "-c", standby.conf)
    with bucket.failing(Fault.SLOW_DOWN):
        assert "still a standby" in refusal("restore", "-c", standby.conf, "--promote", "--accept-loss")
    with bucket.failing(Fault.HANG):
        assert "archive: does not answer" in must("restore", "-c", standby.conf, "--promote", "--accept-loss").stderr
        standby.start()
        assert standby.messages() == wanted


def test_a_promotion_takes_the_rest_of_a_bucket_that_answers_or_can_be_repeated(site, server):
    original, standby = site.original(), site.broker("standby")
    original.send(10)
    original.backup("first")
    with background(site.folder / "follow.txt", "restore", "-c", standby.conf, "--follow"):
        await_standby(standby, original, "second")
    original.send(10)
    wanted = original.messages()
    original.backup("last")
    original.kill("n1")
    last = max(key for key in server.objects(site.folder.name) if "/log/" in key)
    content = server.get(last)
    server.put(last, content[:-1])
    promote = ("restore", "-c", standby.conf, "--promote", "--accept-loss")
    assert "still a standby" in refusal(*promote)
    assert "is a standby" in refusal("broker", "-c", standby.conf)
    server.put(last, content)
    must(*promote)
    standby.start()
    assert standby.messages() == wanted


def test_a_standby_is_not_promoted_into_a_history_that_the_original_has_left(site):
    original, standby, rewound = site.original(), site.broker("standby"), site.broker("rewound")
    original.send(10)
    original.backup("good")
    original.send(10)
    with background(site.folder / "follow.txt", "restore", "-c", standby.conf, "--follow"):
        await_standby(standby, original, "bad")
    former = original.messages()
    original.kill("n1")
    must("restore", "-c", rewound.conf, "--backup", "good")
    rewound.start()
    rewound.send(30)
    rewound.backup("new")
    rewound.kill("n1")
    promote = ("restore", "-c", standby.conf, "--promote", "--accept-loss")
    assert "the original has left it" in refusal(*promote)
    must(*promote, "--without-archive")
    standby.start()
    assert standby.messages() == former


def test_the_requests_of_a_promotion_do_not_grow_with_the_archive(site, server, bucket):
    original, standbys = site.original(), [site.broker("few"), site.broker("many")]
    original.send(100, size=100_000)
    timeline = original.backup("first")["timeline"]
    for standby in standbys:
        with background(site.folder / "follow.txt", "restore", "-c", standby.conf, "--follow"):
            await_standby(standby, original, standby.folder.name)
    original.backup("last")
    original.kill("n1")
    folder = next(key for key in server.objects(site.folder.name) if f"{timeline}/log/" in key).rsplit("/", 1)[0]

    def requests(standby):
        before = bucket.met.total()
        must("restore", "-c", standby.conf, "--promote", "--accept-loss")
        return bucket.met.total() - before

    few = requests(standbys[0])
    # They are listed among the oldest slices, and fill more than a page.
    for number in range(int(os.environ.get("RAFTMQ_ARCHIVE_OBJECTS", 1_100))):
        server.put(f"{folder}/{1:020}.other{number}", b"")
    assert requests(standbys[1]) <= few


def test_a_bucket_without_tls_needs_no_certificates(site):
    original = site.original()
    original.backup("first")
    bare = {**os.environ, "SSL_CERT_FILE": os.devnull, "SSL_CERT_DIR": str(site.folder / "none")}
    assert "first" in must("backup", "list", "-c", original.conf, env=bare).stdout
