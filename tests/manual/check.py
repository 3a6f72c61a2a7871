"""check.py SITE: the built site can be searched and needs no other host, and translations have the English commands."""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
CHINESE = ".zh-CN.md"
# A word, and a page on which a search must find it.
WORDS = {
    "Quorum": "broker/docs/glossary/",
    "RaftCluster": "operator/docs/clusters/",
    "死信": "broker/docs/first-hour.zh-CN/",
}
FOREIGN = re.compile(r'<(?:script|link|img|iframe)\b[^>]*\b(?:src|href)="((?:https?:)?//[^"]*)')


def search_problems(site: Path) -> Iterator[str]:
    index = json.loads((site / "search.json").read_bytes())
    for word, page in WORDS.items():
        if not any(word in part["text"] for part in index["items"] if part["location"].partition("#")[0] == page):
            yield f"the search index lacks {word} for {page}"


def page_problems(site: Path) -> Iterator[str]:
    for page in site.rglob("*.html"):
        text = page.read_text(encoding="utf-8")
        for address in FOREIGN.findall(text):
            yield f"{page.relative_to(site)} loads {address}"
        for row in re.findall(r"<p>(\|.*)", text):
            yield f"{page.relative_to(site)} has a table without a header: {row}"


def commands(page: Path) -> list[bytes]:
    """Returns the blocks of code, and the `raftmq` commands in the text."""
    return re.findall(rb"(?ms)^```.*?^```|`raftmq [^`]*`", page.read_bytes())


def translation_problems() -> Iterator[str]:
    for translation in [*REPOSITORY.glob(f"*{CHINESE}"), *REPOSITORY.glob(f"*/docs/**/*{CHINESE}")]:
        english = translation.with_name(translation.name.replace(CHINESE, ".md"))
        for page, other in (english, translation), (translation, english):
            name = page.relative_to(REPOSITORY)
            if f"]({other.name})" not in page.read_text(encoding="utf-8"):
                yield f"{name} does not link to {other.name}"
            for command in sorted(set(commands(page)) - set(commands(other))):
                yield f"{name} has a command that {other.name} lacks:\n{command.decode()}"


if __name__ == "__main__":
    built = Path(sys.argv[1])
    sys.exit("\n".join([*search_problems(built), *page_problems(built), *translation_problems()]) or None)
