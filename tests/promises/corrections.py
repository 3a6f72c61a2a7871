"""Applies `corrections.yaml`, the list of wrong results of releases with their data, to their recordings."""

from pathlib import Path
from typing import Any

import yaml

from promises import RECORDED

CORRECTIONS: list[dict[str, Any]] = yaml.safe_load(Path(__file__).with_suffix(".yaml").read_text())


def promised(release: str, name: str, occasion: str) -> set[str]:
    """Returns the lines of a recorded list, each wrong one replaced by what this program must give on that occasion."""
    lines = set((RECORDED / release / f"{name}.txt").read_text().splitlines())
    for correction in CORRECTIONS:
        if correction["release"] == release and correction.get("occasion") == occasion:
            wrong = correction["lines"]
            assert lines >= set(wrong), f"{release} did not record {set(wrong) - lines}"
            lines = lines - set(wrong) | set(wrong.values())
    return lines
