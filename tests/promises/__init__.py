"""Tests of the two promises: what a release offered stays, and its data keeps opening.

Each folder in `recorded` belongs to a release and never changes. `record.py` adds one.
"""

from pathlib import Path

RECORDED = Path(__file__).resolve().parent / "recorded"


def releases() -> list[str]:
    return sorted(folder.name for folder in RECORDED.iterdir())
