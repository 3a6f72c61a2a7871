"""RocketMQ's Java clients and mqadmin, unchanged, against a local cluster."""

import os
import pathlib

import pytest

import remoting
from support.scripts import run_checks, run_script

HERE = pathlib.Path(__file__).resolve().parent

# Unit: seconds.
TIMEOUT = 500
UPDATE_BROKER_CONFIG = 25

EVERYTHING = "compat.Compat all more"
# One scenario for each family of requests, whose headers differ between the versions.
SHORT = "compat.Compat sync-send batch-send view-message push-clustering push-orderly lite-pull orderly-dlq transaction"


@pytest.fixture(autouse=True)
def quick_jvm(monkeypatch):
    """These JVMs end before their optimising compiler pays off."""
    monkeypatch.setenv("COMPAT_JAVA_OPTS", "-XX:TieredStopAtLevel=1", prepend=" ")


@pytest.mark.parametrize(
    ("client", "suite"),
    [
        pytest.param("client55", EVERYTHING, marks=[pytest.mark.compat, pytest.mark.basic], id="5.5"),
        pytest.param("client53", f"{SHORT} pop", marks=pytest.mark.compat, id="5.3-short"),
        pytest.param("client49", SHORT, marks=pytest.mark.compat, id="4.9-short"),
        pytest.param("client42", "compat.Old", marks=pytest.mark.compat, id="4.2"),
        # `request()` of 5.3.3 stops waiting for the reply when the send succeeds, whatever the broker.
        pytest.param("client53", "compat.Compat all", marks=pytest.mark.compat_full, id="5.3"),
        pytest.param("client49", EVERYTHING, marks=pytest.mark.compat_full, id="4.9"),
    ],
)
def test_client(client, suite, local_cluster, monkeypatch):
    for address in local_cluster.addresses():
        remoting.ask(address, UPDATE_BROKER_CONFIG, body=b"enablePropertyFilter=true\nrecallMessageEnable=true\n")
    parallel = os.environ.get("RAFTMQ_COMPAT_PARALLEL", "4")
    monkeypatch.setenv("COMPAT_JAVA_OPTS", f"-Dcompat.parallel={parallel}", prepend=" ")
    main, *scenarios = suite.split()
    run_checks([str(HERE / "java/run.sh"), client, main, local_cluster.name_server(), *scenarios], TIMEOUT)


@pytest.mark.compat
@pytest.mark.basic
def test_mqadmin(local_cluster):
    leader = local_cluster.status(local_cluster.await_leader())
    arguments = [local_cluster.name_server(), leader["cluster"], leader["group"], leader["addresses"]["broker"]]
    run_checks([str(HERE / "mqadmin.sh"), *arguments], TIMEOUT)


@pytest.mark.compat
def test_quickstart(local_cluster):
    run_script(HERE.parent / "e2e", f"java_quickstart.py {local_cluster.name_server()}", TIMEOUT)
