"""The source of the Grafana dashboards of the chart, and their tests."""

from pathlib import Path

FOLDER = Path(__file__).resolve().parents[2] / "charts/raftmq-operator/files/monitoring/dashboards"
