"""An archive that an earlier build has written can still be restored.

Running this file records `archive-1.tar.xz`. Never replace a recorded file: add one for each new format.
"""

import base64
import pathlib
import tarfile

import pytest

import archived
import cluster as e2e
import remoting
from archived import TOPIC, must

pytestmark = pytest.mark.e2e

RECORDED = pathlib.Path(__file__).with_name("archive-1.tar.xz")


def keys(folder):
    path = folder / "keys"
    path.write_bytes(base64.b64encode(b"the key of the recorded archive."))
    return path


def record():
    """The first half of the log is plain, and the second encrypted."""
    with e2e.temporary_folder() as folder, archived.in_folder(folder) as site:
        original = site.original()
        original.send(4)
        original.backup("plain")
        original.halt()
        original.settings["archiveEncryptionKeyPath"] = keys(folder)
        original.start()
        original.send(3)
        remoting.create_group(original.address, "billing")
        remoting.commit_offset(original.address, "billing", TOPIC, 0, 2)
        original.backup("encrypted")
        original.halt()
        with tarfile.open(RECORDED, "x:xz") as recorded:
            recorded.add(folder / "bucket", ".")


@pytest.mark.parametrize(("goal", "count"), [((), 7), (("--backup", "plain"), 4), (("--backup", "encrypted"), 7)])
def test_the_recorded_archive_is_intact_and_can_be_restored(tmp_path, goal, count):
    with archived.in_folder(tmp_path) as site:
        with tarfile.open(RECORDED) as recorded:
            recorded.extractall(tmp_path / "bucket", filter="data")
        broker = site.broker("restored", archiveEncryptionKeyPath=keys(tmp_path), fileReservedTime=1_000_000)
        assert "intact" in must("backup", "verify", "-c", broker.conf).stdout
        must("restore", "-c", broker.conf, *goal)
        broker.start()
        bodies = sorted(message.body.rstrip() for message in broker.messages())
        assert bodies == [f"<secret {number}>".encode() for number in range(count)]
        if count == 7:
            assert remoting.committed_offset(broker.address, "billing", TOPIC, 0) == 2


if __name__ == "__main__":
    record()
