"""The figures of all runs. They are saved after each one, so that a failure loses none."""

import dataclasses
import json
import pathlib
import statistics
from typing import Any

Figures = dict[str, float]

# The name, as a case and as a system, of what the disk and the network do without a broker.
BARE = "bare"


def figures_of(report: dict[str, Any]) -> Figures:
    """Returns the rate, and the latencies in ms, of a load generator's report."""
    latencies = {name: report["latencyMs"][name] for name in ("p50", "p99", "p99.9", "max")}
    return {"rate": report["messages"] / report["seconds"], "failed": report.get("failed", 0), **latencies}


@dataclasses.dataclass
class Results:
    """One comparison in one profile."""

    profile: str
    # The machine, the versions and the lengths of runs.
    setting: dict[str, str] = dataclasses.field(default_factory=dict)
    # By case, system and round. A run that failed has no figures.
    runs: dict[str, dict[str, list[Figures]]] = dataclasses.field(default_factory=dict)
    errors: list[str] = dataclasses.field(default_factory=list)

    @staticmethod
    def load(path: pathlib.Path) -> "Results":
        return Results(**json.loads(path.read_text()))

    def save(self, path: pathlib.Path) -> None:
        path.write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n")

    def add(self, case: str, system: str, figures: Figures) -> None:
        self.runs.setdefault(case, {}).setdefault(system, []).append(figures)

    def rounds(self, case: str, system: str) -> list[Figures]:
        return self.runs.get(case, {}).get(system, [])

    def values(self, case: str, system: str, figure: str) -> list[float]:
        return [run[figure] for run in self.rounds(case, system) if figure in run]

    def median(self, case: str, system: str, figure: str) -> float | None:
        values = self.values(case, system, figure)
        return statistics.median(values) if values else None

    def ratios(self, figure: str, above: tuple[str, str], below: tuple[str, str]) -> list[float]:
        """Divides one (case, system) by another, in each round that has both."""
        pairs = zip(self.rounds(*above), self.rounds(*below), strict=False)
        return [one[figure] / other[figure] for one, other in pairs if figure in one and other.get(figure)]
