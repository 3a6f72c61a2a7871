"""The dashboards and rules of the chart, without brokers."""

import json
import re
import subprocess

import pytest

import prometheus
from grafana import FOLDER, generate, reading

pytestmark = pytest.mark.e2e


def test_the_dashboards_are_those_of_the_generator():
    committed = {path: path.read_text() for path in FOLDER.iterdir()}
    is_current = committed == generate.files()
    assert is_current, generate.__doc__


def test_nothing_relies_on_the_label_that_names_kubernetes_clusters():
    texts = prometheus.rules() | {path.name: path.read_text() for path in FOLDER.iterdir()}
    as_label = r"[({,] ?cluster ?[,)=!}]|labels\.cluster"
    # Alerts pass it on for the routes of their users, which also works where it is dropped.
    passed_on = "max by (namespace, cluster, raftmq_cluster)"
    assert [name for name, text in texts.items() if re.search(as_label, text.replace(passed_on, ""))] == []


@pytest.mark.parametrize(
    ("board", "title", "series", "expected"),
    [
        (
            "cluster",
            "Problems",
            [
                'raftmq_disk_full{namespace="prod", instance="1"}',
                'raftmq_problem{namespace="prod", instance="1", reason="DiskFull"}',
                'raftmq_problem{namespace="staging", instance="1", reason="ClockSkew"}',
            ],
            ['{namespace="prod", instance="1", reason="DiskFull"}'],
        ),
        (
            "operator",
            "Cannot be watched",
            [
                'raftmq_operator_watch_failing{namespace="prod", resource="pods", instance="1"}',
                'raftmq_operator_watch_failing{namespace="prod", resource="pods", instance="2"}',
                'raftmq_operator_watch_failing{namespace="staging", resource="pods", instance="1"}',
                'raftmq_operator_watch_failing{resource="secrets", instance="3"}',
            ],
            ['{namespace="prod", resource="pods"}', '{resource="secrets"}'],
        ),
    ],
    ids=["problems", "watches"],
)
def test_a_namespace_sees_each_of_its_troubles_once(tmp_path, board, title, series, expected):
    query = reading.expression(reading.panels(board)[title]["targets"][0], {"namespace": "prod"})
    test = {
        "interval": "1m",
        "input_series": [{"series": one, "values": "1"} for one in series],
        "promql_expr_test": [{"expr": query, "exp_samples": [{"labels": one, "value": 1} for one in expected]}],
    }
    path = tmp_path / "test.yaml"
    path.write_text(json.dumps({"tests": [test]}))
    command = [prometheus.tools() / "promtool", "test", "rules", path]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
