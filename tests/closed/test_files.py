"""Other accounts of the machine read no message and no secret, whoever has made the folders."""

import stat
import subprocess

import pytest

import configured
from closed.machines import command
from delivery import Client

pytestmark = pytest.mark.e2e

BODY = b"order-4711"


def open_to_others(folder):
    """Returns the contents of the files that others can reach and read."""
    for path in folder.iterdir():
        if path.stat().st_mode & stat.S_IROTH:
            yield from open_to_others(path) if path.is_dir() else [path.read_bytes()] if path.is_file() else []


def test_a_broker_closes_new_and_existing_files(tmp_path):
    brokers = configured.Brokers(tmp_path, {"mappedFileSizeCommitLog": 1 << 20}, 1)
    store = brokers.data / "n1/store"
    for name in ("commitlog", "checkpoint"):
        (store / name).mkdir(parents=True)
    for _ in ("new", "existing"):
        subprocess.run(["chmod", "-R", "o+rX", store], check=True)
        try:
            brokers.start()
            with Client(brokers) as client:
                client.topic("Salaries")
                client.send("Salaries", BODY)
        finally:
            brokers.stop()
        assert not [one for one in open_to_others(store) if BODY in one or b"Salaries" in one]


@pytest.mark.parametrize("mode", [0o600, 0o640])
def test_a_converted_file_is_as_private_as_the_old_one(tmp_path, mode):
    old = tmp_path / "broker.conf"
    old.write_text("brokerName=a\n")
    old.chmod(mode)
    assert command(f"config convert {old} --to {tmp_path}/new").returncode == 0
    assert stat.S_IMODE((tmp_path / "new/broker.conf").stat().st_mode) & ~mode == 0
