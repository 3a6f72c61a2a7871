"""Reads the committed dashboards from a Prometheus as Grafana does, and compares them with expectations."""

import json
import math
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from grafana import FOLDER

# Unit: seconds.
TIMEOUT = 60


@dataclass(frozen=True)
class Between:
    low: float
    high: float = math.inf

    def __eq__(self, value: object) -> bool:
        return isinstance(value, float) and self.low <= value <= self.high


@dataclass(frozen=True)
class Including:
    """The lines of a panel that may have others too."""

    lines: Mapping[str, object]

    def __eq__(self, shown: object) -> bool:
        return isinstance(shown, dict) and all(value == shown.get(legend) for legend, value in self.lines.items())


@dataclass(frozen=True)
class Without:
    """Any lines of a panel whose legends do not contain a word."""

    word: str

    def __eq__(self, shown: object) -> bool:
        return isinstance(shown, dict) and not any(self.word in legend.split() for legend in shown)


# By the title of a panel, the value of each legend.
Expected = Mapping[str, Mapping[str, object] | Including | Without]


def about(count: float, seconds: float = 1) -> Between:
    """What Prometheus makes of `count` events in a window: it extrapolates beyond the first and the last scrape."""
    return Between(0.99 * count / seconds, 1.4 * count / seconds)


def panels(board: str) -> dict[str, Any]:
    return {panel["title"]: panel for panel in json.loads((FOLDER / f"{board}.json").read_text())["panels"]}


def expression(target: Mapping[str, Any], variables: Mapping[str, str]) -> str:
    """Variables that are not given are at All."""
    return re.sub(r"\$([a-z]+)", lambda match: variables.get(match[1], ".*"), target["expr"])


def legend(target: Mapping[str, Any], labels: Mapping[str, str]) -> str:
    return re.sub(r"\{\{(\w+)\}\}", lambda match: labels.get(match[1], ""), target["legendFormat"]).strip()


def lines(prometheus: Any, panel: Mapping[str, Any], variables: Mapping[str, str]) -> dict[str, float] | str:
    """Returns the current value of each legend, or what is wrong. Like Grafana, it shows nothing for NaN."""
    shown: dict[str, float] = {}
    for target in panel["targets"]:
        answer = prometheus.ask("query", query=expression(target, variables))
        if answer is None:
            return f"query {target['refId']} failed"
        for series in answer["result"]:
            name = legend(target, series["metric"])
            if name in shown:
                return f"two series are called {name!r}"
            shown[name] = float(series["value"][1])
    return {name: value for name, value in shown.items() if not math.isnan(value)}


def differences(prometheus: Any, board: str, expected: Callable[[], Expected], **variables: str) -> list[str]:
    """Waits until each panel has shown what is expected; describes those that never did."""
    left = {title: "" for title in expected()}
    known, end = panels(board), time.monotonic() + TIMEOUT
    while True:
        for title, wanted in expected().items():
            if title in left:
                shown = lines(prometheus, known[title], variables)
                left[title] = f"{board}: {title}\n  shows    {shown}\n  expected {wanted}"
                if wanted == shown:
                    del left[title]
        if not left or time.monotonic() > end:
            return list(left.values())
        time.sleep(0.5)
