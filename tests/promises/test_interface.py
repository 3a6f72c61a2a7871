"""Everything that a release offered is still there."""

import os

import pytest

import cluster as e2e
from promises import RECORDED, releases
from promises.contents import restored
from promises.deployment import Deployment
from promises.interface import OBSERVERS, Version

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("promises")]


@pytest.mark.parametrize("release", releases())
@pytest.mark.parametrize("observe", OBSERVERS)
def test_nothing_was_removed(release, observe, tmp_path):
    recorded = set((RECORDED / release / f"{observe.__name__}.txt").read_text().splitlines())
    assert recorded
    operator = os.environ.get("RAFTMQ_OPERATOR_BINARY") or str(e2e.built("raftmq-operator"))
    version = Version(restored(RECORDED / release, e2e.binary(), tmp_path), operator, e2e.REPOSITORY)
    removed = sorted(recorded - set(observe(version)))
    assert not removed, "\n".join([f"{release} offered:", *removed])


@pytest.mark.parametrize(("text", "port"), [("", 5557), ("httpPort=0", 0), ("httpPort=6000", 6000)])
def test_the_printed_configuration_has_the_http_port(text, port, tmp_path):
    (tmp_path / "broker.conf").write_text(text)
    assert f"httpPort={port}" in Deployment(e2e.binary(), tmp_path).run("broker -c broker.conf -p").splitlines()
