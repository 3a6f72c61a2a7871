"""The scripts of this folder, by stage. Each has few rounds here; its header says how to run more."""

import os
import pathlib
import re
import shlex

import pytest

from speed.targets import TARGETS
from support.scripts import run_script

HERE = pathlib.Path(__file__).resolve().parent

# Timeouts of a script in the gate and in other stages, which take the place of pytest's. Unit: seconds.
SHORT, LONG = 900, 3600
pytestmark = pytest.mark.timeout(0)


def alone(script):
    return pytest.param(script, marks=pytest.mark.alone)


def basic(script):
    return pytest.param(script, marks=pytest.mark.basic)


# Long scripts come first, so that none is left to run by itself at the end.
E2E = [
    "console.py",
    "greedy.py slow_readers half_frames parked_pulls",
    "mishaps.py",
    "history.py",
    "full_disk.py",
    "retention_pressure.py",
    "backlogs.py",
    "pops.py",
    "repair.py",
    "master_slave.py",
    "greedy.py bursts large_senders refusals repeated_commits",
    "command_line.py",
    "monitoring.py",
    "archive_load.py seaweedfs --points 4 --rounds 1 --seconds 0",
    "archive_load.py garage --points 4 --rounds 1 --seconds 0",
    "drain.py",
    "recover.py --kills 8",
    "purge.py",
    "garbage.py",
    "timers.py",
    "transactions.py",
    "promote.py",
    "form_group.py",
    "cancelled.py",
    "power_cut.py 3",
    basic("failover.py 5"),
    "quorum.py",
    "selected.py 2",
    basic("crash_all.py 3"),
    "keys.py",
    "tools.py",
    "listeners.py",
    "delay_levels.py",
    # These count elections, failed attempts or unsynced messages, to which the load of other tests would add.
    alone("greedy.py unread_reports report_flood"),
    alone("stalls.py"),
    alone("transfer.py 3"),
    alone("topics.py"),
    alone("power_cut.py 2 --async"),
    # Its many brokers keep the cores busy.
    alone("retention_headroom.py"),
]

COMPAT = [
    "java_import.py 5.5",
    "java_failover.py 1 --through-followers 1 --spread 0",
    "clients.py",
    # It takes the documented ports, which `raftmq local` would choose too.
    alone("classic.py"),
]

RELEASE_JAVA = [
    # Some examples need RocketMQ's default port, which the documents use too.
    alone("java_examples.py"),
    "java_import_cut_over.py",
    "java_differential.py --only '^(?!commit a transaction)'",
    # Most variants of this case wait to see that nothing is committed.
    "java_differential.py --only '^commit a transaction'",
    "java_mixed.py",
    "command_line.py --java",
    "java_failover.py 3 --client client49 --spread 3",
    "java_promote.py",
    "java_tools.py",
    "java_master_slave.py",
    "java_import.py 4.9",
    "java_import.py 4.7",
    "java_import.py 5.5 --master",
    "java_import_cut_over.py 4.9",
    "java_import_cut_over.py 4.7",
    "java_import_live.py --go-back",
    "java_import.py 5.5 --network",
    "java_import.py 4.9 --network",
    "java_import.py 4.7 --network",
    "java_import.py 5.5 --network --master",
    "java_import_steps.py",
    "java_import_switches.py",
    "java_import_secured.py",
    alone("java_import_network.py 4.9"),
]

RELEASE = [
    alone("calm.py --minutes 3 --kills 3"),
    alone("many.py --timers 200000 --pops 20000 --queues 20000"),
    alone("restart_time.py 1"),
    "growing.py",
    "retention_volume.py",
    "dead_machine.py keepalived 3",
    "dead_machine.py haproxy 3",
    "alerts.py --faster 10",
    "on_call.py",
    "first_hour.py",
    "documents.py",
    "backup.py",
    "archive_pages.py",
    "archive_load.py seaweedfs",
    "archive_load.py garage",
    "recover.py",
    "console_clicks.py",
]

# Benchmarks, and every script that calls `Checks.speed`.
BENCH = [
    "security_cost.py",
    "dedup_cost.py",
    "retention_cost.py",
    "trace_cost.py",
    "catalog_cost.py",
    "health_cost.py",
    "archive_cost.py cost",
    "archive_cost.py lag",
    "archive_cost.py restore",
    "archive_compression.py",
    "java_import_cost.py",
    "java_import_live.py",
    "java_import_live.py --elsewhere",
    "java_import_network.py",
    "compare_grpc.py",
    "crowd.py",
    "greedy.py",
    "stalls.py",
    "topics.py",
    "garbage.py",
    "console.py",
    "growing.py",
    "pops.py",
    "clients.py cpp",
    "restart_time.py 1",
    "java_failover.py 20 --through-followers 3 --spread 3",
    "dead_machine.py keepalived",
    "dead_machine.py haproxy",
    "compare.py",
    "compare.py --systems raftmq,nats,nats-synced,kafka,kafka-synced --seconds 2 --warm-up 150"
    " --targets rates,everyday,disk,stalls,idle,scale --cases pop,catch-up,latency",
    "compare.py --systems raftmq,earlier --targets cpu --cases behind --seconds 2",
    "compare.py --systems raftmq,nats-synced --profile cloud --cases one,senders,many --seconds 2",
    "compare.py --systems raftmq,nats-synced,rocketmq --targets everyday --seconds 4",
    "compare.py --systems raftmq,earlier --targets production --seconds 5",
    "compare.py --systems raftmq --targets soak",
]


@pytest.mark.e2e
@pytest.mark.parametrize("script", E2E)
def test_e2e(script):
    run_script(HERE, script, SHORT)


@pytest.mark.compat
@pytest.mark.parametrize("script", COMPAT)
def test_compat(script):
    run_script(HERE, script, SHORT)


@pytest.mark.release
@pytest.mark.beside_java
@pytest.mark.parametrize("script", RELEASE_JAVA)
def test_release_java(script):
    run_script(HERE, script, LONG)


@pytest.mark.release
@pytest.mark.parametrize("script", RELEASE)
def test_release(script):
    run_script(HERE, script, LONG)


@pytest.mark.bench
@pytest.mark.parametrize("script", BENCH)
def test_bench(script, monkeypatch):
    monkeypatch.setenv("RAFTMQ_CHECK_SPEED", "1")
    if ",earlier" in script:
        beside = os.environ.get("RAFTMQ_BESIDE_BINARY")
        assert beside, "RAFTMQ_BESIDE_BINARY must name an optimised build of the last release: see tests/docs/speed.md"
        script += f" --beside {shlex.quote(beside)}"
    run_script(HERE, script, LONG)


@pytest.mark.e2e
def test_bench_checks_every_limit():
    named = {target for names in re.findall(r"--targets (\S+)", " ".join(BENCH)) for target in names.split(",")}
    assert named == set(TARGETS)
    with_limits = {path.name for path in HERE.glob("*.py") if re.search(r"checks\.speed\b", path.read_text())}
    assert with_limits <= {script.split()[0] for script in BENCH}
