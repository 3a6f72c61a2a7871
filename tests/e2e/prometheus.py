"""A real Prometheus with the rules of the chart, for scripts that check its data. The program is extracted from
Debian's package, which is not installed."""

import json
import pathlib
import re
import shutil
import subprocess
import time
import urllib.parse

import cluster as e2e
import configured

CHART = e2e.REPOSITORY / "charts/raftmq-operator/files/monitoring"
TOOLS = e2e.REPOSITORY / "tests/kube/build/tools.sh"

# Timeout for the first answer. Unit: seconds.
START_TIMEOUT = 30

MILLISECONDS = {"s": 1000, "m": 60_000, "h": 3_600_000}


def tools():
    """Returns the folder that contains prometheus and promtool."""
    found = shutil.which("promtool")
    if found and shutil.which("prometheus"):
        return pathlib.Path(found).parent
    brought = subprocess.run([TOOLS, "prometheus"], stdout=subprocess.PIPE, check=True, text=True)
    return pathlib.Path(brought.stdout.strip())


def rules():
    """Returns the text of each rule file by name."""
    return {path.name: path.read_text() for path in sorted(CHART.glob("*.yaml"))}


def shortened(text, factor):
    """Divides all times in rules by a factor: how long a condition must last, range windows, and the numbers of seconds
    in expressions."""

    def time_of(match):
        milliseconds = int(match[2]) * MILLISECONDS[match[3]] / factor
        return f"{match[1]}{max(1, round(milliseconds))}ms"

    text = re.sub(r"(\bfor: |\[)(\d+)([smh])\b", time_of, text)
    seconds = r"(\d \* |lag_seconds:max > )(\d+)\b"
    return re.sub(seconds, lambda match: f"{match[1]}{int(match[2]) / factor:g}", text)


def patience():
    """Returns how long the condition of each alert must last according to the rules, such as `5m`; `0s` means no
    wait."""
    found = {}
    for text in rules().values():
        for part in text.split("- alert: ")[1:]:
            lasting = re.search(r"^ +for: (\w+)$", part, re.MULTILINE)
            found[part.split("\n", 1)[0]] = lasting[1] if lasting else "0s"
    return found


class running:
    """A context manager that runs a Prometheus. `scrapes` are its scrape_configs; `files` maps the chart's rule files
    to load to the factor by which their times are shortened."""

    def __init__(self, folder, scrapes, files, interval="1s"):
        self.folder = folder / "prometheus"
        self.folder.mkdir()
        for name, factor in files.items():
            text = rules()[name]
            (self.folder / name).write_text(shortened(text, factor) if factor != 1 else text)
        settings = {
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "rule_files": [str(self.folder / name) for name in files],
            "scrape_configs": scrapes,
        }
        # JSON is valid YAML.
        (self.folder / "prometheus.yml").write_text(json.dumps(settings))
        self.address = f"127.0.0.1:{configured.free_ports(1)[0]}"
        arguments = [f"--config.file={self.folder}/prometheus.yml", f"--storage.tsdb.path={self.folder}/data"]
        arguments += [f"--web.listen-address={self.address}"]
        with open(self.folder / "log", "wb") as log:
            self.process = subprocess.Popen(
                [tools() / "prometheus", *arguments], stdout=log, stderr=log, preexec_fn=e2e.end_with_parent
            )

    def __enter__(self):
        prometheus = Prometheus(self.address)

        def answers():
            if self.process.poll() is not None:
                raise e2e.Broken(f"Prometheus ended:\n{(self.folder / 'log').read_text()}")
            return prometheus.ask("rules")

        e2e.await_that("Prometheus to answer", START_TIMEOUT, answers)
        return prometheus

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait()


class Prometheus:
    """Queries a Prometheus."""

    def __init__(self, address):
        self.address = address

    def ask(self, path, **fields):
        """Returns the data of an answer, or None."""
        body = e2e.http_get(self.address, f"/api/v1/{path}?{urllib.parse.urlencode(fields)}")
        return json.loads(body)["data"] if body else None

    def query(self, query):
        """Returns the current samples as (labels, value)."""
        data = self.ask("query", query=query)
        return [(each["metric"], float(each["value"][1])) for each in data["result"]] if data else []

    def value(self, query):
        """Returns the only sample, or None if there is none."""
        found = self.query(query)
        return found[0][1] if len(found) == 1 else None

    def series(self, query, begin, end, step):
        """Returns the samples of a time range as (labels, [(time, value), ...])."""
        data = self.ask("query_range", query=query, start=begin, end=end, step=step)
        result = data["result"] if data else []
        return [(each["metric"], [(float(at), float(value)) for at, value in each["values"]]) for each in result]

    def firing(self):
        """Returns the names of the alerts that are firing."""
        return {alert["labels"]["alertname"] for alert in self.alerts() if alert["state"] == "firing"}

    def alerts(self):
        """Returns all firing and pending alerts. Waits for an answer, because without one there could be some."""
        return e2e.await_that("Prometheus to tell its alerts", START_TIMEOUT, lambda: self.ask("alerts"))["alerts"]

    def await_firing(self, alert, seconds, since):
        """Waits for an alert to fire; returns the time since `since`, a moment of `time.monotonic()`."""
        try:
            e2e.await_that(f"{alert} to fire", seconds, lambda: alert in self.firing())
        except e2e.Broken as error:
            data = self.ask("alerts") or {}
            raise e2e.Broken(f"{error}; alerts: {data.get('alerts')}") from error
        return time.monotonic() - since
