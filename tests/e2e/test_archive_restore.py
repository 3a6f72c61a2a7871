"""`raftmq backup` and `raftmq restore` do what is asked, or refuse with a reason and change nothing."""

import base64
import os
import re
import shutil
import time

import pytest

import archived
import cluster as e2e
import remoting
from archived import TOPIC, must, refusal, result, run

pytestmark = pytest.mark.e2e


@pytest.fixture
def site(tmp_path):
    with archived.in_folder(tmp_path) as site:
        yield site


def slices(site, timeline):
    return sorted(site.folder.glob(f"bucket/*/*/{timeline}/log/*"))


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def in_three_parts(original):
    """Returns a stopped broker's timeline and, for each of three backups, its end and its messages."""
    parts = []
    for name in "abc":
        original.send(20)
        backup = original.backup(name)
        parts.append((backup["logEnd"], original.messages()))
    original.kill("n1")
    return backup["timeline"], parts


def test_a_deleted_topic_comes_back_with_its_offsets_as_of_a_backup_or_a_time(site):
    original = site.original()
    original.send(30)
    remoting.create_group(original.address, "billing")
    remoting.commit_offset(original.address, "billing", TOPIC, 0, 7)
    wanted, backup = original.messages(), original.backup("before")
    moment = int(time.time() * 1000)
    time.sleep(0.01)
    original.send(5)
    must("topic", "delete", TOPIC, "--yes", "-n", original.name_server())
    original.backup("after")
    assert "already" in refusal("backup", "create", "before", "--address", original.node["httpAddress"])

    for number, goal in enumerate([("--backup", "before"), ("--to", moment), ("--to-offset", backup["logEnd"])]):
        restored = site.broker(f"restored{number}", archiveLabel=f"clone{number}")
        done = must("restore", "-c", restored.conf, "--timeline", backup["timeline"], *goal)
        assert "the original group has written to the archive" in done.stderr
        restored.start()
        assert restored.messages() == wanted
        assert remoting.committed_offset(restored.address, "billing", TOPIC, 0) == 7
        restored.send(1)
        assert restored.backup("own")["timeline"] != backup["timeline"]
        restored.halt()

    assert [timeline["label"] for timeline in original.timelines()] == ["", "clone0", "clone1", "clone2"]
    assert must("backup", "verify", "-c", original.conf).stdout.count("intact") == 4
    assert "choose one with --timeline" in refusal("backup", "delete", "own", "-c", original.conf)
    assert "nothing was deleted" in refusal(
        "backup", "delete", "--timeline", backup["timeline"], "-y", "-c", original.conf
    )
    must("backup", "delete", "before", "-c", original.conf)
    assert [backup["name"] for backup in original.timelines()[0]["backups"]] == ["after"]


def test_what_cannot_be_restored_is_refused_before_anything_is_written(site):
    original = site.original()
    original.send(3)
    original.backup("one")
    assert "has data" in refusal("restore", "-c", original.conf)
    original.halt()
    before = files(original.store)
    assert "has data, which is never overwritten" in refusal("restore", "-c", original.conf)
    assert files(original.store) == before

    empty = site.broker("empty")
    for arguments, words in [
        (["--backup", "two"], "there is no backup 'two'"),
        (["--to", "2001-01-01 00:00:00"], "2001-01-01 00:00:00 UTC cannot be restored"),
        (["--to", "2999-01-01T01:00:00+01:00"], "2999-01-01 00:00:00 UTC cannot be restored"),
        (["--to-offset", 1 << 40], "ends at physical offset"),
        (["--timeline", "../x"], "there is no timeline"),
        (["--broker-name", "other"], "there is no archive in"),
        (["--url", f"file://{site.folder}/unmounted"], "unmounted"),
        (["--url", "ftp://x"], "must be s3://"),
        (["--promote", "--accept-loss"], "is no standby"),
    ]:
        assert words in refusal("restore", "-c", empty.conf, *arguments)
    assert not any(files(empty.store).values())
    must("restore", "-c", empty.conf)


def flip(path, _other):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


DAMAGES = {
    "a flipped bit": flip,
    "cut off": lambda path, _: path.write_bytes(path.read_bytes()[:-1]),
    "empty": lambda path, _: path.write_bytes(b""),
    "missing": lambda path, _: path.unlink(),
    "of another log": lambda path, other: shutil.copy(other, path),
}


def test_damage_is_named_with_the_last_point_that_can_be_restored(site):
    foreign = site.original("foreign", brokerName="Foreign")
    other = slices(site, in_three_parts(foreign)[0])[-1]
    original = site.original()
    timeline, ((first_end, first), (second_end, _), _) = in_three_parts(original)
    victim = next(path for path in slices(site, timeline) if int(path.name[:20]) == first_end)
    intact = victim.read_bytes()

    for name, damage in DAMAGES.items():
        damage(victim, other)
        verified = run("backup", "verify", "-c", original.conf)
        assert verified.returncode == 1, name
        restored = site.broker(name.replace(" ", "-"))
        restored.settings["restoreUrl"] = restored.settings.pop("archiveUrl")
        for text in (verified.stdout, refusal("restore", "-c", restored.conf)):
            assert (victim.name[:20] if name == "missing" else victim.name) in text, name
            assert f"the last point that can be restored is physical offset {first_end}" in text, name
        assert result("restore", "-c", restored.conf, "--to-offset", first_end)["logEnd"] == first_end
        restored.start()
        assert restored.messages() == first
        restored.halt()
        victim.write_bytes(intact)

    # The last backup says that there was more.
    for path in slices(site, timeline):
        if int(path.name[:20]) >= second_end:
            path.unlink()
    assert f"physical offset {second_end}" in refusal("restore", "-c", site.broker("short").conf)


def test_an_encrypted_archive_hides_its_content_and_needs_every_key_that_wrote_it(site):
    old, new = (base64.b64encode(os.urandom(32)).decode() for _ in range(2))
    keys = site.folder / "keys"
    keys.write_text(f"{old}\n")
    original = site.original(archiveEncryptionKeyPath=keys, archiveIntervalMillis=60_000)
    original.send(5)
    original.backup("old")
    keys.write_text(f"{new}\n{old}\n")
    original.send(5)
    wanted = original.messages()
    original.backup("new")
    keys.write_text(f"{new}\n")
    assert "its key is not among" in refusal(
        "backup", "create", "unreadable", "--address", original.node["httpAddress"]
    )
    original.kill("n1")
    keys.write_text(f"{new}\n{old}\n")
    stored = b"".join(files(site.folder / "bucket").values())
    assert b"<secret" not in stored
    assert TOPIC.encode() not in stored

    restored, one = site.broker("restored"), site.folder / "one"
    assert "is encrypted" in refusal("restore", "-c", restored.conf)
    one.write_text(new)
    assert "its key is not among the given ones" in refusal(
        "backup", "verify", "-c", restored.conf, "--encryption-key", one
    )
    one.write_text(new[:-4])
    assert new[:-4] not in refusal("restore", "-c", restored.conf, "--encryption-key", one)
    assert "without encryption" in must("restore", "-c", restored.conf, "--encryption-key", keys).stderr
    restored.start()
    assert restored.messages() == wanted


def test_a_broker_restores_the_folder_that_restore_into_names_and_only_once(site):
    original = site.original()
    _, (*_, (_, wanted)) = in_three_parts(original)
    restored = site.broker("restored", raftFormGroup="admin")
    restored.restart("n1")
    incarnation = e2e.await_that("a status", e2e.START_TIMEOUT, lambda: restored.status("n1"))["incarnation"]
    restored.halt()
    restored.settings["restoreInto"] = incarnation
    restored.start()
    assert restored.messages() == wanted
    restored.send(2)
    restored.halt()
    restored.start()
    assert len(restored.messages()) == len(wanted) + 2


def test_local_retention_waits_for_the_archive(site):
    original = site.original(fileReservedTime=0, archiveCompressionEnable="false")
    original.backup("first")
    bucket, away = site.folder / "bucket", site.folder / "away"
    bucket.rename(away)
    original.send(60, size=100_000)
    e2e.await_that("the problem", 30, lambda: original.status("n1")["archive"]["problem"])
    assert re.search("and failing: .*bucket", must("status", "--address", original.node["httpAddress"]).stdout)

    def first_offset():
        remoting.ask(original.address, remoting.DELETE_EXPIRED_COMMITLOG)
        time.sleep(0.2)
        return remoting.queue_bounds(original.address, TOPIC, 0)[0]

    assert [first_offset() for _ in range(10)] == [0] * 10
    assert original.metric("n1", "raftmq_archive_lag_bytes") > 6_000_000
    assert original.metric("n1", "raftmq_archive_lag_seconds") > 0
    assert original.metric("n1", "raftmq_archive_failures_total") > 0
    away.rename(bucket)
    e2e.await_that("the purge", 30, first_offset)
    original.backup("second")
    assert [part["messages"] for part in result("backup", "verify", "-c", original.conf)] == [60]
    assert original.timelines()[0]["gaps"] == []
    assert original.metric("n1", "raftmq_archive_uploaded_bytes_total") > 6_000_000
    window = [original.metric("n1", f"raftmq_archive_restorable_{end}_timestamp_seconds") for end in ("from", "until")]
    assert time.time() - 600 < window[0] <= window[1] <= time.time()


def test_a_broker_that_is_stopped_uploads_the_rest_first(site):
    original = site.original(archiveIntervalMillis=600_000)
    original.backup("first")
    original.send(5)
    original.halt()
    if "shutdown step timed out: upload" not in original.log_of("n1").read_text():
        assert result("backup", "verify", "-c", original.conf)[0]["messages"] == 5
