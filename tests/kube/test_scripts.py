"""The scripts of this folder, by stage. Each has few rounds here; its header says how to run more."""

import os
import pathlib

import pytest

from support.scripts import run_script

HERE = pathlib.Path(__file__).resolve().parent

# Timeout of a script, which takes the place of pytest's. Unit: seconds.
TIMEOUT = 1800
pytestmark = pytest.mark.timeout(0)

BED = [
    pytest.param("rights_test.py", marks=pytest.mark.operator),
    pytest.param("invalid.py", marks=pytest.mark.operator),
    pytest.param("lifecycle.py", marks=pytest.mark.operator),
    pytest.param("certificates_and_modes.py", marks=pytest.mark.operator),
    pytest.param("moves.py single", marks=pytest.mark.operator),
    pytest.param("backup.py disaster", marks=pytest.mark.operator),
    "default_modes.py",
    "changes.py",
    "moves.py class slaves full killed",
    "dead_node.py",
    "recipes.py",
    "platform_rules.py",
    "truth.py",
    "causes.py",
    "tenants.py",
    "shares.py",
    "claims.py",
    "plugin.py",
    "modes.py",
    "slaves.py",
    "groups.py",
    "resizing.py",
    "topics.py",
    "lanes.py",
    "catalog_model.py 1 2 3",
    "users.py",
    "listeners.py",
    "services.py",
    "watched.py",
    "identity.py",
    "copies.py",
    "backup.py half clone points outage interrupted shapes",
    "take_over.py",
    "stop_rocketmq.py",
    "operator_down.py",
    "crossing.py",
    "faults.py",
    # These take times, which the load of other tests would lengthen.
    pytest.param("failover.py --rounds 5", marks=pytest.mark.alone),
    pytest.param("many.py 200", marks=pytest.mark.alone),
]

NODE = [
    "failover.py --java --kinds delete,kill --rounds 3",
    "outside.py --kills 3",
    "changes.py --java",
    "stuck.py",
    "operator_down.py",
    "identity.py",
    "crossing.py",
    "lifecycle.py",
    "invalid.py",
    "plugin.py",
    "secure.py --java",
    "memory_limit.py",
]

HARNESS = [
    pytest.param("timeline_test.py", marks=pytest.mark.bed),
    pytest.param("node_test.py --bed", marks=pytest.mark.bed),
]
if not os.environ.get("RAFTMQ_KUBECONFIG"):
    HARNESS.append(pytest.param("node_test.py", marks=pytest.mark.kube))


@pytest.fixture(scope="module")
def node_with_chart(kube_node):
    """Installs and removes the chart with the script that tests both."""
    run_script(HERE, "install.py", TIMEOUT, kube_node)
    yield kube_node
    run_script(HERE, "install.py --remove", TIMEOUT, kube_node)


@pytest.mark.parametrize("script", HARNESS)
def test_harness(script):
    run_script(HERE, script, TIMEOUT)


@pytest.mark.bed
@pytest.mark.parametrize("script", BED)
def test_bed(script, kube_bed):
    run_script(HERE, script, TIMEOUT, kube_bed)


@pytest.mark.kube
@pytest.mark.parametrize("script", NODE)
def test_node(script, node_with_chart):
    run_script(HERE, script, TIMEOUT, node_with_chart)


@pytest.mark.upgrade
def test_upgrade(kube_bed):
    run_script(HERE, "upgrade.py", TIMEOUT, kube_bed)


@pytest.mark.upgrade
def test_a_cluster_of_the_released_operator_is_taken_over(kube_bed):
    run_script(HERE, "operator_upgrade.py", TIMEOUT, kube_bed)


@pytest.mark.upgrade
def test_a_roll_from_a_release_that_is_too_old_stops_and_says_why(kube_bed):
    run_script(HERE, "too_old.py", TIMEOUT, kube_bed)


@pytest.mark.upgrade
def test_a_released_cluster_is_secured(kube_bed):
    assert os.environ.get("RAFTMQ_RELEASED_BINARY"), "the script would begin with this release"
    run_script(HERE, "secure.py --java", TIMEOUT, kube_bed)
