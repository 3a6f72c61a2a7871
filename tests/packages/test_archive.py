"""The archive, its checksum and its bill of materials."""

import json
import os
import subprocess

import pytest

from packages.installing import MARKS, delivered_after_restart, documented

pytestmark = MARKS


@pytest.fixture
def shell(dist, tmp_path):
    """Runs commands as a user who has installed the archive in the home folder `tmp_path`."""
    environment = {"HOME": tmp_path, "PATH": f"{tmp_path}/.local/bin:{os.defpath}"}

    def run(command):
        return subprocess.check_output(["bash", "-c", command], cwd=dist, env=environment, text=True).strip()

    run(documented("## Archive"))
    return run


def test_its_cluster_stores_and_delivers_a_message(shell, tmp_path):
    assert delivered_after_restart(tmp_path / ".local/bin/raftmq", tmp_path, "unpacked") == "unpacked"


def test_it_has_the_operator_the_plugin_and_man_pages(shell, version):
    assert shell("raftmq-operator --version") == f"raftmq-operator {version}"
    assert "Usage: kubectl raft" in shell("kubectl-raft --help")
    assert "Create a topic" in shell("man raftmq-topic-create")


def test_bash_completes_commands(shell):
    completed = shell("""
        source ~/.local/share/bash-completion/completions/raftmq
        COMP_WORDS=(raftmq topi) COMP_CWORD=1 COMP_TYPE=9
        $(complete -p raftmq | grep -oP '(?<=-F )\\S+') raftmq topi raftmq
        echo "${COMPREPLY[@]}"
    """)
    assert completed == "topic"


def test_every_file_has_a_checksum(dist):
    checked = subprocess.check_output(["sha256sum", "--check", "SHA256SUMS"], cwd=dist, text=True)
    assert set(checked.splitlines()) == {f"{path.name}: OK" for path in dist.iterdir() if path.name != "SHA256SUMS"}


def test_the_bill_of_materials_and_the_licences_name_the_shipped_crates(dist, shell):
    (sbom,) = dist.glob("*.cdx.json")
    crates = {component["name"] for component in json.loads(sbom.read_text())["components"]}
    assert {"raftmq", "raftmq-operator", "openraft", "kube"} <= crates
    assert crates.isdisjoint({"proptest", "raftmq-tests"})
    licences = shell("cat ~/.local/share/doc/raftmq/THIRD-PARTY-LICENSES")
    foreign = [crate for crate in crates if not crate.startswith("raftmq")]
    assert [crate for crate in foreign if f"===== {crate} " not in licences] == []
