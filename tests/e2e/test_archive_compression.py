"""Which objects of the archive are compressed, and that both kinds are restored."""

import base64
import os
import struct

import pytest

import archived
import bodies
import cluster as e2e
import remoting
from archived import TIMEOUT, TOPIC, addresses, must, refusal, run
from support.rolls import LEVEL_FLOOR, earlier_broker

pytestmark = pytest.mark.e2e


@pytest.fixture
def site(tmp_path):
    with archived.in_folder(tmp_path) as site:
        yield site


def is_compressed(path):
    return path.read_bytes()[6] == 1


def produce(broker, file, count):
    load = ("--bodies", file, "--messages", count, "--in-flight", 64, "--queues", archived.QUEUES)
    must("bench", "produce", "-n", broker.name_server(), "-t", TOPIC, *load)


def restored_messages(site, name, *arguments, program=None):
    restored = site.broker(name)
    restored.binary_of = lambda _name: program or e2e.binary()
    must("restore", "-c", restored.conf, *arguments, executable=restored.binary_of("n1"))
    restored.start()
    return restored.messages()


@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "encrypted"])
def test_orders_shrink_and_random_bodies_stay_as_they_are(site, is_encrypted):
    if is_encrypted:
        site.settings["archiveEncryptionKeyPath"] = keys = site.folder / "keys"
        keys.write_bytes(base64.b64encode(os.urandom(32)))
    original = site.original(archiveIntervalMillis=60_000)
    produce(original, bodies.orders(site.folder / "orders"), 5000)
    original.backup("orders")
    orders = site.slices()
    assert sum(path.stat().st_size for path in orders) < 0.4 * addresses(orders[-1]).stop
    produce(original, bodies.noise(site.folder / "noise"), 2000)
    original.backup("noise")
    later = [path for path in site.slices() if path not in orders and len(addresses(path)) > 100_000]
    assert later
    assert not any(map(is_compressed, later))
    wanted = original.messages()
    original.halt()
    assert len(wanted) == 7000
    assert restored_messages(site, "restored") == wanted


def test_the_first_merge_of_a_new_group_is_compressed(site):
    # A leader merges soon after its start, and then once an hour. The first merge must find all the slices.
    original = site.original(archiveIntervalMillis=60_000)
    for number in range(12):
        original.send(1, size=10_000)
        original.backup(f"small-{number}")
    original.halt()
    original.settings |= archived.SETTINGS
    original.start()
    e2e.await_that("the merge", TIMEOUT, lambda: any(len(addresses(path)) > 60_000 for path in site.slices()))
    original.halt()
    assert all(is_compressed(path) for path in site.slices() if len(addresses(path)) > 10_000)


def test_a_restore_begins_at_a_compressed_base(site):
    site.settings["fileReservedTime"] = 0
    original = site.original()
    original.send(40, size=100_000)
    original.backup("full")

    def purged_bases():
        remoting.ask(original.address, remoting.DELETE_EXPIRED_COMMITLOG)
        return [path for path in site.folder.glob("bucket/*/*/*/meta/base_*") if int(path.name[5:25]) > 0]

    e2e.await_that("a base", TIMEOUT, purged_bases)
    original.send(3)
    original.backup("purged")
    last = original.messages()[-1]
    original.halt()
    bases = [path for path in site.folder.glob("bucket/*/*/*/meta/*") if path.stat().st_size > 0]
    assert {path.name.split("_")[0] for path in bases if is_compressed(path)} == {"base", "spare"}
    found = restored_messages(site, "restored")
    assert found[0].offset > 0
    assert found[-1] == last


def test_the_key_turns_it_off_and_a_timeline_holds_both_kinds(site):
    original = site.original()
    for name, is_on in (("off", "false"), ("on", "true")):
        original.halt()
        earlier = site.slices()
        original.settings |= {"archiveCompressionEnable": is_on, "archiveIntervalMillis": 60_000}
        original.start()
        original.send(5, size=10_000)
        original.backup(name)
        assert any(is_compressed(path) for path in site.slices() if path not in earlier) == (name == "on")
    wanted = original.messages()
    original.halt()
    assert restored_messages(site, "restored") == wanted


def test_an_archive_that_is_behind_catches_up_without_compression(site):
    original = site.original(mappedFileSizeCommitLog=64 << 20, archiveIntervalMillis=60_000)
    original.backup("first")
    bucket, away = site.folder / "bucket", site.folder / "away"
    bucket.rename(away)
    original.send(100, size=1 << 20)
    away.rename(bucket)
    e2e.await_that("the uploads", TIMEOUT, lambda: addresses(site.slices()[-1]).stop > 90 << 20)
    original.backup("second")
    kinds = [is_compressed(path) for path in site.slices() if len(addresses(path)) > 1 << 20]
    assert kinds == sorted(kinds)
    assert set(kinds) == {False, True}
    assert [part["messages"] for part in archived.result("backup", "verify", "-c", original.conf)] == [100]


def frame_of_zeros(stated):
    """Returns a Zstandard frame of 128 KiB that unpacks to 4 GiB, whatever size it states."""
    block = ((128 << 10) << 3 | 2).to_bytes(3, "little") + b"\0"
    return b"\x28\xb5\x2f\xfd\xe0" + struct.pack("<Q", stated) + block * (32 << 10) + b"\1\0\0"


@pytest.mark.parametrize("is_honest", [True, False], ids=["states its size", "understates it"])
def test_an_object_that_would_unpack_to_gigabytes_is_damaged_and_repaired(site, is_honest):
    original = site.original()
    original.send(3, size=200_000)
    original.backup("all")
    original.halt()
    victim = max(site.slices(), key=lambda path: len(addresses(path)))
    victim.write_bytes(b"RMQA\1\0\1\0" + frame_of_zeros(4 << 30 if is_honest else len(addresses(victim))))
    said = refusal("restore", "-c", site.broker("restored").conf)
    assert victim.name in said
    assert ("more than it may hold" if is_honest else "cut off or changed") in said
    original.start()
    e2e.await_that("the repair", TIMEOUT, lambda: run("backup", "verify", "-c", original.conf).returncode == 0)
    assert e2e.memory_bytes(original.processes["n1"].pid, "VmHWM") < 1 << 30


def test_the_last_release_restores_what_is_from_before_the_upgrade_after_merges_and_repairs(site):
    released = earlier_broker()
    # The release must not compress, nor come to its first merge.
    original = site.broker("original", archiveIntervalMillis=60_000, raftFeatureLevelMax=LEVEL_FLOOR)
    original.binary_of = lambda _name: released
    original.start()
    remoting.create_topic(original.address, TOPIC, archived.QUEUES)
    for number in range(24):
        original.send(1, size=100_000)
        original.backup(f"old-{number}")
    before = original.messages()
    original.halt()
    small = site.slices()
    end = addresses(small[-1]).stop
    small[2].unlink()
    small[4].write_bytes(small[4].read_bytes()[:-1])

    del original.binary_of
    # The level that compresses, which is also the highest of the last release.
    original.settings |= archived.SETTINGS | {"raftFeatureLevelMax": 21}
    original.start()
    e2e.await_that("the new level", TIMEOUT, lambda: original.status("n1")["featureLevel"] >= 21)
    e2e.await_that("the repair", TIMEOUT, lambda: run("backup", "verify", "-c", original.conf).returncode == 0)
    e2e.await_that("the merge", TIMEOUT, lambda: sum(path.exists() for path in small) < 8)
    original.send(20, size=100_000)
    original.backup("new")
    after = original.messages()
    original.halt()
    compressed = list(filter(is_compressed, site.slices()))
    assert compressed
    assert min(addresses(path).start for path in compressed) > end
    assert restored_messages(site, "old", "--backup", "old-23", program=released) == before
    assert restored_messages(site, "new", "--backup", "new") == after
    assert restored_messages(site, "back", "--backup", "new", program=released) == after
