"""The release under test."""

import os
import subprocess
from pathlib import Path

import pytest

import cluster as e2e


@pytest.fixture(scope="session")
def version() -> str:
    return subprocess.check_output([e2e.REPOSITORY / ".release/version"], text=True).strip()


@pytest.fixture(scope="session")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder RAFTMQ_DIST, or else one with a new release."""
    if built := os.environ.get("RAFTMQ_DIST"):
        return Path(built).resolve()
    folder = tmp_path_factory.mktemp("dist")
    subprocess.run(
        [e2e.REPOSITORY / ".release/build", "--output", folder, "--registry", "registry.example/mq"], check=True
    )
    return folder
