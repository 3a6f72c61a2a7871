"""Tests of the two promises: what a release offered stays, and its data keeps opening.

Each folder in `recorded` belongs to a release, and its files never change. `record.py` adds one.
"""

from pathlib import Path

RECORDED = Path(__file__).resolve().parent / "recorded"


def numbers(release: str) -> list[int]:
    return [int(number) for number in release.split(".")]


def releases(since: str = "0") -> list[str]:
    """Returns the recorded releases, the oldest first."""
    return sorted((folder.name for folder in RECORDED.iterdir() if numbers(folder.name) >= numbers(since)), key=numbers)
