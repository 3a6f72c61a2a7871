"""The leader repairs its archive or reports that it cannot, and a restore salvages what follows the damage."""

import base64
import json
import re
import shutil
import struct

import pytest

import archived
import cluster as e2e
import log_files
import remoting
from archived import TIMEOUT, TOPIC, must, run

pytestmark = pytest.mark.e2e

DAMAGED = 'raftmq_problem{reason="ArchiveDamaged"}'


@pytest.fixture
def site(tmp_path):
    with archived.in_folder(tmp_path) as site:
        yield site


def filled(site, **settings):
    """Returns a stopped broker with several segments, its messages, and a slice from the first of them."""
    original = site.original(**settings)
    for name in "abcd":
        original.send(7, size=100_000)
        original.backup(name)
    messages = original.messages()
    original.halt()
    return original, messages, min(path for path in site.slices() if len(archived.addresses(path)) > 1e5)


def cut(path):
    path.write_bytes(path.read_bytes()[:-1])


@pytest.mark.parametrize("damage", [cut, lambda path: path.unlink()], ids=["cut", "deleted"])
def test_the_leader_uploads_a_lost_slice_again(site, damage):
    original, wanted, victim = filled(site)
    damage(victim)
    assert run("backup", "verify", "-c", original.conf).returncode == 1
    original.start()
    e2e.await_that("the repair", TIMEOUT, lambda: run("backup", "verify", "-c", original.conf).returncode == 0)
    assert len(original.timelines()) == 1
    assert dict(original.metrics("n1"))[DAMAGED] == 0
    original.halt()
    restored = site.broker("restored")
    must("restore", "-c", restored.conf)
    restored.start()
    assert restored.messages() == wanted


@pytest.mark.parametrize("lost", ["timelines/*", "*/log/*"])
def test_a_new_backup_can_be_restored_whatever_was_deleted_before(site, lost):
    original = site.original(archiveIntervalMillis=60_000)
    original.send(5)
    original.backup("first")
    for path in site.folder.glob(f"bucket/*/*/{lost}"):
        path.unlink()
    original.backup("second")
    must("backup", "verify", "-c", original.conf)


def test_a_loss_that_the_log_cannot_replace_is_a_problem(site):
    original, _, victim = filled(site, fileReservedTime=0)
    original.start()

    def is_purged():
        remoting.ask(original.address, remoting.DELETE_EXPIRED_COMMITLOG)
        return remoting.queue_bounds(original.address, TOPIC, 0)[0] > 7

    e2e.await_that("the purge", TIMEOUT, is_purged)
    original.halt()
    cut(victim)
    original.start()
    e2e.await_that("the problem", TIMEOUT, lambda: dict(original.metrics("n1"))[DAMAGED])


def test_an_archive_that_was_emptied_is_a_problem_and_is_filled_again(site):
    original = site.original()
    original.send(5)
    original.backup("lost")
    (site.folder / "bucket/E2eCluster").rename(site.folder / "deleted")
    shutil.rmtree(site.folder / "deleted")
    e2e.await_that("the problem", TIMEOUT, lambda: dict(original.metrics("n1"))[DAMAGED])
    original.backup("new")
    assert [part["messages"] for part in archived.result("backup", "verify", "-c", original.conf)] == [5]


def test_a_restore_names_the_time_from_which_it_can_go_on_after_damage(site):
    _, messages, victim = filled(site)
    cut(victim)
    failed = run("restore", "-c", site.broker("failed").conf)
    assert failed.returncode == 1
    restored = site.broker("restored")
    must("restore", "-c", restored.conf, "--from", re.search(r"--from (\d+)", failed.stderr)[1])
    restored.start()
    found = restored.messages()
    assert len(found) >= 14
    assert found == [message for message in messages if message in found]
    assert messages[-1] in found


@pytest.mark.parametrize("lost", ["timelines/{}", "{}/meta"])
def test_a_timeline_that_was_given_up_does_not_pass_for_a_damaged_newer_one(site, lost):
    original, restored = site.original(), site.broker("restored")
    former = original.backup("good")["timeline"]
    original.send(2)
    original.backup("bad")
    original.kill("n1")
    must("restore", "-c", restored.conf, "--backup", "good")
    restored.start()
    restored.send(1)
    newer = restored.backup("new")["timeline"]
    restored.kill("n1")
    (site.folder / "bucket/E2eCluster/E2eBroker" / lost.format(newer)).rename(site.folder / "lost")
    again = site.broker("again")
    for command in (("restore",), ("backup", "verify")):
        assert f"{newer} has a newer log" in archived.refusal(*command, "-c", again.conf)
    must("restore", "-c", again.conf, "--timeline", former)


def test_an_archive_in_a_folder_is_closed_to_others(site):
    site.original().backup("first")
    assert (site.folder / "bucket/E2eCluster/E2eBroker").stat().st_mode & 0o007 == 0


@pytest.mark.parametrize("mistake", ["another key", "no key"])
def test_a_start_with_the_wrong_keys_leaves_the_archive_as_it_is(site, mistake):
    right, wrong = site.folder / "right", site.folder / "wrong"
    right.write_bytes(base64.b64encode(b"r" * 32))
    wrong.write_bytes(base64.b64encode(b"w" * 32))
    original, _, _ = filled(site, archiveEncryptionKeyPath=right)

    def objects():
        return {path: path.read_bytes() for path in site.folder.glob("bucket/*/*/*/log/*")}

    before = objects()
    original.settings["archiveEncryptionKeyPath"] = wrong
    if mistake == "no key":
        del original.settings["archiveEncryptionKeyPath"]
    original.start()
    original.send(1)
    status = ("status", "--address", original.node["httpAddress"])
    e2e.await_that("the problem", TIMEOUT, lambda: "its key is not among" in run(*status).stdout)
    assert objects() == before


def test_a_key_file_that_is_replaced_under_a_leader_spoils_no_backup(site):
    keys, right = site.folder / "keys", base64.b64encode(b"r" * 32)
    keys.write_bytes(right)
    original = site.original(archiveEncryptionKeyPath=keys)
    original.backup("before")
    keys.write_bytes(base64.b64encode(b"w" * 32))
    original.send(1)
    status = ("status", "--address", original.node["httpAddress"])
    e2e.await_that("the problem", TIMEOUT, lambda: "has lost the key" in run(*status).stdout)
    keys.write_bytes(right)
    original.backup("after")
    must("backup", "verify", "-c", original.conf)


def raise_level_further(bucket):
    """Makes an archive look as if its group had risen to feature level 200, with right checksums."""
    # Tag, level, flags, length and body of the command.
    raises = re.compile(rb"(\x0f.\x00\x00\x01\x00\x00\x00).\Z", re.DOTALL)
    renamed, before = {}, None
    for path in sorted(bucket.glob("*/*/*/log/*")):
        content, at = bytearray(path.read_bytes()), 8
        while at < len(content):
            length, old = struct.unpack_from("<I", content, at + 4)[0], struct.unpack_from("<I", content, at + 60)[0]
            payload = slice(at + log_files.HEADER_BYTES, at + length)
            content[payload] = raises.sub(b"\\1\xc8", content[payload])
            struct.pack_into("<I", content, at + 48, log_files.crc32c(content[payload]))
            if before is not None:
                struct.pack_into("<I", content, at + 52, before)
            before = log_files.crc32c(content[at : at + 60])
            struct.pack_into("<I", content, at + 60, before)
            renamed[f"{old:08x}"], at = f"{before:08x}", at + length
        path.write_bytes(content)
    assert any(old != new for old, new in renamed.items())
    for path in list(bucket.glob("*/*/*/*/*")):
        name = re.sub(r"(?<=\.)[0-9a-f]{8}(?=_)", lambda crc: renamed.get(crc[0], crc[0]), path.name)
        path.rename(path.with_name(name))


def change_format(bucket, **fields):
    (path,) = bucket.glob("*/*/timelines/*")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"format": 2, **fields}))


@pytest.mark.parametrize(
    "renew",
    [raise_level_further, change_format, lambda bucket: change_format(bucket, createdMs="now")],
    ids=["feature level", "format", "other fields"],
)
def test_the_archive_of_a_later_release_is_not_called_damaged(site, renew):
    original = site.original(archiveCompressionEnable="false")
    original.send(3)
    original.backup("all")
    original.halt()
    renew(site.folder / "bucket")
    done = run("backup", "verify", "-c", original.conf)
    assert done.returncode == 1
    assert "newer than this program" in done.stderr
    assert "damaged" not in (done.stdout + done.stderr).lower().replace(str(site.folder).lower(), "")
