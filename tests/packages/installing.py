"""What the tests of all ways to install share."""

import subprocess
from pathlib import Path

import pytest

import cluster as e2e
import pages

# Any of these tests may be the one that compiles the release.
MARKS = [pytest.mark.packages, pytest.mark.alone, pytest.mark.timeout(7200)]


def documented(heading: str) -> str:
    """Returns the commands in a section of the manual."""
    return " && ".join(pages.commands(pages.section("broker/docs/install.md", heading)))


def delivered_after_restart(program: Path, folder: Path, body: str) -> str:
    """Sends a message to a cluster of three brokers, restarts it, and returns what a consumer gets."""

    def in_cluster(*commands: list[str]) -> str:
        cluster = e2e.Cluster(folder)
        cluster.output.unlink(missing_ok=True)
        try:
            cluster.start()
            outputs = [
                subprocess.check_output([program, *command, "-n", cluster.name_server()], cwd=folder, text=True)
                for command in commands
            ]
            return outputs[-1]
        finally:
            cluster.stop()

    with e2e.other_binary(program):
        in_cluster(["topic", "create", "Orders"], ["produce", "Orders", "--body", body])
        return in_cluster(["consume", "Orders"]).strip()
