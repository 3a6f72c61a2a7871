"""build.py FOLDER: gathers the manual's pages there, and has Zensical make FOLDER/site of them.

The pages keep their paths, so their links work as on a git host. The navigation follows the manual's index.
"""

import json
import os
import posixpath
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

REPOSITORY = Path(__file__).resolve().parents[2]
HOME, INDEX = "README.md", "broker/docs/README.md"
# Every page below these must be in the navigation. Other pages are in the site if one of its pages links to them.
MANUAL = ("README", "broker/README.md", "broker/docs/", "operator/README.md", "operator/docs/", "charts/")
# How a page begins that only keeps a former address alive. It is in the site, but not in the navigation.
MOVED = "# Moved\n"
PICTURES = (".png", ".svg")
# A block of code, which is skipped, or the path of a link within the repository.
LINK = re.compile(r"(?ms)^ *```.*?^ *```|(?<=\]\()(?!\w+:)(?P<path>[^\s)#]+)(?=[)#])")


def repository_files() -> list[str]:
    """Returns the files that git has or would add."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=REPOSITORY, text=True).split("\0")
    return sorted(name for name in names if (REPOSITORY / name).is_file())


def resolve(page: str, link: str) -> str:
    """Returns the file that a link leads to. A folder stands for its README, which is generated if it has none."""
    path = posixpath.normpath(posixpath.join(posixpath.dirname(page), link))
    return posixpath.normpath(f"{path}/README.md") if (REPOSITORY / path).is_dir() else path


def links(page: str, text: str) -> list[str]:
    return [resolve(page, match["path"]) for match in LINK.finditer(text) if match["path"]]


def read(page: str, files: list[str]) -> str:
    """Returns the text of a page, or the list of a folder's files in place of a missing README."""
    if page in files:
        return (REPOSITORY / page).read_text(encoding="utf-8")
    folder = posixpath.dirname(page)
    lines = [f"# {folder}", ""]
    for name in files:
        if posixpath.dirname(name) == folder:
            base = posixpath.basename(name)
            title = read(name, files).partition("\n")[0].lstrip("# ") if name.endswith(".md") else base
            lines.append(f"- [{title}]({base})")
    return "\n".join(lines)


def reachable(files: list[str]) -> tuple[dict[str, str], set[str]]:
    """Returns the texts of the pages that links lead to from the home page, and the other files that they link to."""
    pages: dict[str, str] = {}
    attachments = set()
    waiting = [HOME]
    for path in waiting:
        is_folder = path.endswith("/README.md") and (REPOSITORY / path).parent.is_dir()
        if path not in files and not is_folder:
            sources = [page for page, text in pages.items() if path in links(page, text)]
            sys.exit(f"{path} does not exist, but these pages link to it: {sources}")
        if path in pages:
            continue
        if path.endswith(".md"):
            pages[path] = read(path, files)
            waiting += links(path, pages[path])
        else:
            attachments.add(path)
    return pages, attachments


def navigation(pages: dict[str, str]) -> list[Any]:
    """Makes a section of each heading of the index, with the pages that it links to.

    A page that the index does not list follows the nearest page, by its path, that links to it.
    """
    placed = {HOME, INDEX}
    sections: dict[str, list[str]] = {}
    for part in pages[INDEX].split("\n## ")[1:]:
        heading, _, text = part.partition("\n")
        # A link to a part of a page does not say where that page belongs.
        listed = links(INDEX, re.sub(r"\]\([^)]*#[^)]*\)", "]", text))
        sections[heading] = [page for page in dict.fromkeys(listed) if page in pages and page not in placed]
        placed.update(sections[heading])

    children: dict[str, list[str]] = {}
    for page in [page for page in pages if page not in placed]:
        parents = [other for other in pages if other in placed and page in links(other, pages[other])]
        parent = max(parents, key=lambda other: len(os.path.commonpath([page, other])))
        children.setdefault(parent, []).append(page)
        placed.add(page)

    def entries(page: str) -> list[Any]:
        below = [entry for child in children.get(page, []) for entry in entries(child)]
        if below and page.endswith("/README.md") and page.startswith(("broker/", "operator/", "tests/")):
            return [{pages[page].partition("\n")[0].lstrip("# "): [page, *below]}]
        return [page, *below]

    listing = [{heading: [one for page in listed for one in entries(page)]} for heading, listed in sections.items()]
    rest = [one for page in (HOME, INDEX) for child in children.get(page, []) for one in entries(child)]
    return [HOME, INDEX, *listing, *rest]


def copy_name(path: str) -> str:
    """Source files get the ending `.txt`, so that a browser shows them instead of saving them."""
    return path if path.endswith((".md", *PICTURES)) else f"{path}.txt"


def with_links_to_copies(page: str, text: str) -> str:
    def point(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        return posixpath.relpath(copy_name(resolve(page, match["path"])), posixpath.dirname(page) or ".")

    return LINK.sub(point, text)


def gather(project: Path) -> None:
    files = repository_files()
    pages, attachments = reachable(files)
    unlinked = [name for name in files if name.startswith(MANUAL) and name.endswith(".md") and name not in pages]
    moved = {name: text for name in unlinked if (text := read(name, files)).startswith(MOVED)}
    if stale := [name for name, text in pages.items() if text.startswith(MOVED)]:
        sys.exit(f"links lead to these pages, which have moved: {stale}")
    if orphans := [name for name in unlinked if name not in moved]:
        sys.exit(f"no link leads to these pages, so the navigation lacks them; add them to {INDEX}: {orphans}")

    shutil.rmtree(project, ignore_errors=True)
    contents = {page: with_links_to_copies(page, text).encode() for page, text in (pages | moved).items()}
    contents |= {copy_name(path): (REPOSITORY / path).read_bytes() for path in attachments}
    for path, content in contents.items():
        copy = project / "docs" / path
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(content)
    settings = Path(__file__).with_name("settings.yml").read_text(encoding="utf-8")
    (project / "mkdocs.yml").write_text(settings + yaml.safe_dump({"nav": navigation(pages)}), encoding="utf-8")


def search_chinese_too(index: Path) -> None:
    """The browser splits Chinese text into words only if the index lists that language, which no setting does."""
    content = json.loads(index.read_bytes())
    content["config"]["lang"].append("zh")
    index.write_text(json.dumps(content, ensure_ascii=False), encoding="utf-8")


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    gather(folder)
    if subprocess.call([sys.executable, "-m", "zensical", "build", "--strict", "--config-file", folder / "mkdocs.yml"]):
        sys.exit(1)
    search_chinese_too(folder / "site/search.json")
