"""Cuts the lists of `interface.py` to what the pages for users show.

The other lists are promised whole. They come from `--help`, `kubectl explain` or the files that the manual links, and
the manual promises RocketMQ's requests and every field of a command's JSON.
"""

import re
from collections.abc import Callable, Iterable
from pathlib import Path

PAGES = ["README.md", "broker/docs/*.md", "operator/docs/*.md", "charts/raftmq-operator/README.md"]

# For each list, the names in a line that the pages must show.
NAMES: dict[str, Callable[[str], list[str]]] = {
    "keys": lambda line: line.split()[-1:],
    "metrics": lambda line: line.split()[:1],
    "alerts": lambda line: line.split()[:1],
    "chart_values": lambda line: re.findall(r"\.(\w+)", line.split()[0])[-1:],
}


def only(name: str, lines: Iterable[str], source: Path) -> Iterable[str]:
    """Returns those lines of a list that the pages in the checkout `source` show."""
    if name not in NAMES:
        return lines
    text = "\n".join(page.read_text() for pattern in PAGES for page in source.glob(pattern))
    # A name may be a part of a path, or have dots or colons itself.
    words = {word for pattern in (r"[\w-]+", r"\w+(?:[.:]\w+)+") for word in re.findall(pattern, text)}
    return [line for line in lines if words.issuperset(NAMES[name](line))]
