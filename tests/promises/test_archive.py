"""The archive that a release wrote is intact, restores whole, and is continued."""

import json

import pytest

import archived
import cluster as e2e
import remoting
from promises import RECORDED, releases
from promises.contents import contents_after_restore, only_archive, restored, unpack
from promises.corrections import promised
from promises.deployment import ARCHIVE_KEY, JUST_AFTER
from promises.workload import Client, store_backup

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("promises")]
every_release = pytest.mark.parametrize("release", releases(since="0.2.0"))


@pytest.fixture
def empty(release, tmp_path):
    return only_archive(RECORDED / release, e2e.binary(), tmp_path)


@every_release
def test_a_restore_serves_what_the_release_restored(release, empty):
    # The recording of 0.2.0 has one list: that release restored exactly what its brokers served.
    name = "contents" if release == "0.2.0" else "restored"
    expected = {line for line in promised(release, name, "restore") if not line.startswith("namesrv")}
    assert sorted(expected - contents_after_restore(empty)) == []


@every_release
def test_a_named_backup_ends_where_it_was_made(release, empty, tmp_path_factory):
    original = restored(RECORDED / release, e2e.binary(), tmp_path_factory.mktemp("original"))
    for broker in empty.brokers:
        empty.run(f"restore -c {broker.name}.conf --backup {broker.group}_checkpointed")
        export = f"log export data/{broker.name} --topic {broker.group}"
        assert empty.lines(f"{export}_checkpointed") == original.lines(f"{export}_checkpointed") != []
        assert empty.lines(f"{export}_logged") == []


@every_release
def test_upgraded_brokers_continue_their_timeline(release, tmp_path):
    deployment = restored(RECORDED / release, e2e.binary(), tmp_path)
    with deployment.running(JUST_AFTER):
        for group in ("raft", "pair"):
            Client(deployment, group, "logged").send("after the upgrade")
            store_backup(Client(deployment, group, "upgraded"))
    for group, name in (("raft", "n0"), ("pair", "master")):
        (timeline,) = json.loads(deployment.run(f"backup list -c {name}.conf --output json"))["timelines"]
        names = {backup["name"] for backup in timeline["backups"]}
        assert names == {f"{group}_{run}" for run in ("checkpointed", "logged", "upgraded")}
        assert "intact" in deployment.run(f"backup verify -c {name}.conf")


@pytest.mark.parametrize(("goal", "count"), [((), 7), (("--backup", "plain"), 4), (("--backup", "encrypted"), 7)])
def test_the_first_archive_of_format_1_restores(tmp_path, goal, count):
    """It is of one broker with seven messages, the last three encrypted, and begins at the start of the log."""
    keys = tmp_path / "keys"
    keys.write_bytes(ARCHIVE_KEY)
    with archived.in_folder(tmp_path) as site:
        unpack(RECORDED / "0.2.0/archive-1.tar.xz", tmp_path / "bucket")
        broker = site.broker("restored", archiveEncryptionKeyPath=keys, fileReservedTime=1_000_000)
        assert "intact" in archived.must("backup", "verify", "-c", broker.conf).stdout
        archived.must("restore", "-c", broker.conf, *goal)
        broker.start()
        bodies = sorted(message.body.rstrip() for message in broker.messages())
        assert bodies == [f"<secret {number}>".encode() for number in range(count)]
        if count == 7:
            assert remoting.committed_offset(broker.address, "billing", archived.TOPIC, 0) == 2
