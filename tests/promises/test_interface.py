"""Everything that the manual and the help of the last release showed is still there."""

import os

import pytest

import cluster as e2e
from promises import OFFERED, RECORDED, offered, releases, scripting
from promises.contents import restored
from promises.deployment import Deployment
from promises.interface import OBSERVERS, Version

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("promises")]


@pytest.mark.parametrize("observe", OBSERVERS)
def test_nothing_was_removed(observe, tmp_path):
    recorded = offered(observe.__name__)
    assert recorded
    operator = os.environ.get("RAFTMQ_OPERATOR_BINARY") or str(e2e.built("raftmq-operator"))
    version = Version(restored(RECORDED / releases()[-1], e2e.binary(), tmp_path), operator, e2e.REPOSITORY)
    found = set(observe(version))
    removed = [line for line in recorded if line not in found]
    assert not removed, "\n".join(removed)


def test_every_recorded_list_is_compared():
    compared = {"least_rights", *(each.__name__ for each in [*OBSERVERS, *scripting.OBSERVERS])}
    assert {file.stem for file in OFFERED.iterdir()} == compared
    assert {file.stem for file in RECORDED.glob("*/*.txt")} == {"contents", "restored"}


@pytest.mark.parametrize(("text", "port"), [("", 5557), ("httpPort=0", 0), ("httpPort=6000", 6000)])
def test_the_printed_configuration_has_the_http_port(text, port, tmp_path):
    (tmp_path / "broker.conf").write_text(text)
    assert f"httpPort={port}" in Deployment(e2e.binary(), tmp_path).run("broker -c broker.conf -p").splitlines()
