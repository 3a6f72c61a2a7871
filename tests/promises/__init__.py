"""Tests of the two promises: what the manual shows keeps working, and stored data keeps opening.

`recorded` has the data of each release, which never changes. `offered` has the interface of the last release.
`record.py` writes both.
"""

from pathlib import Path

RECORDED = Path(__file__).resolve().parent / "recorded"
OFFERED = RECORDED.with_name("offered")


def offered(name: str) -> list[str]:
    """Returns a list of the interface of the last release."""
    return (OFFERED / f"{name}.txt").read_text().splitlines()


def numbers(release: str) -> list[int]:
    return [int(number) for number in release.split(".")]


def releases(since: str = "0") -> list[str]:
    """Returns the recorded releases, the oldest first."""
    return sorted((folder.name for folder in RECORDED.iterdir() if numbers(folder.name) >= numbers(since)), key=numbers)
