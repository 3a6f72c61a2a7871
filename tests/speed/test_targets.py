"""Verdicts must follow from the figures, also when runs have failed."""

import pytest

import cluster as e2e
from speed import command, targets
from speed.results import Results

pytestmark = pytest.mark.e2e


def test_a_failed_run_costs_only_its_own_round(tmp_path):
    results = Results("local")
    for ours, theirs in [({"rate": 10}, {}), ({"rate": 50}, {"rate": 20}), ({"rate": 100}, {"rate": 40})]:
        for case in ("senders", "many"):
            results.add(case, "raftmq", ours)
            results.add(case, "nats", theirs)
    results.save(tmp_path / "results.json")
    found = targets.verdicts(Results.load(tmp_path / "results.json"), "rates")
    assert [(each.values, each.bound, each.reached) for each in found] == [([2.5] * 2, 3, False), ([2.5] * 2, 2, True)]
    assert targets.verdicts(results, "cpu") == []


@pytest.mark.parametrize(
    ("change", "reached"), [({}, True), ({"p99.9": 31}, False), ({"purges": 0}, False), ({"rate": 90}, False)]
)
def test_a_steady_run_needs_its_latency_its_rate_and_its_events(change, reached):
    results = Results("local")
    load = {"rolls": 3, "checkpoints": 5, "purges": 2, "rate": 100, "offered": 100}
    results.add("steady", "raftmq", {**load, "p50": 2, "p99.9": 30, "bare_p99.9": 20, **change})
    assert all(each.reached for each in targets.verdicts(results, "stalls")) == reached


@pytest.mark.parametrize(("memory", "failed", "goal"), [(23, 0, "met"), (31, 0, "missed"), (70, 1, "missed")])
def test_only_a_limit_fails(memory, failed, goal, monkeypatch, capsys):
    monkeypatch.setattr(e2e, "CHECKS_SPEED", True)
    monkeypatch.setattr(e2e.Checks, "any_failed", False)
    results, checks = Results("local"), e2e.Checks()
    results.add("idle", "raftmq", {"memory_mib": memory})
    command.judge(checks, results)
    note, limit = capsys.readouterr().out.splitlines()
    assert note.startswith(f"NOTE goal {goal}: ")
    assert limit.startswith("FAIL " if failed else "PASS ")
    assert checks.failed == failed


@pytest.fixture
def strict_checks(monkeypatch):
    monkeypatch.setattr(e2e, "CHECKS_SPEED", True)
    monkeypatch.setattr(e2e.Checks, "any_failed", False)
    return e2e.Checks()


@pytest.mark.parametrize("target", targets.TARGETS)
def test_a_required_target_fails_without_figures(target, strict_checks, capsys):
    command.judge(strict_checks, Results("local"), [target])
    assert "not measured" in capsys.readouterr().out
    assert strict_checks.failed


@pytest.mark.parametrize(("earlier", "failed"), [({"cpu_us": 30}, 0), ({"cpu_us": 20}, 4), ({}, 4)])
def test_cpu_time_is_held_against_the_earlier_build(earlier, failed, strict_checks, capsys):
    results = Results("local")
    for case in targets.COSTLY:
        results.add(case, "raftmq", {"cpu_us": 30})
        results.add(case, "earlier", earlier)
    command.judge(strict_checks, results, ["cpu"])
    assert capsys.readouterr().out.count("FAIL ") == failed
