"""Prints rustdoc's JSON of a crate as if the items that it re-exports from some other crates were its own.

    inline_crates.py CRATE.json [OTHER.json...]

cargo-semver-checks reads one crate at a time, so it would take an item that has moved to another crate for removed.
"""

import gc
import json
import sys
from pathlib import Path
from typing import Any

Crate = dict[str, Any]
Definition = tuple[str, ...]

# Keys whose numbers are ids of items.
ID_KEYS = {"id", "items", "fields", "variants", "impls", "implementations", "tuple"}
# Each crate gets a range of ids of this size.
IDS_PER_CRATE = 10_000_000
OWN = 0


def definition(summary: dict[str, Any]) -> Definition:
    return (summary["kind"], *summary["path"])


def name_of(crate: Crate) -> str:
    return str(crate["index"][str(crate["root"])]["name"])


def used_ids(crate: Crate) -> set[int]:
    """Returns the ids of what a crate re-exports."""
    uses = (item["inner"].get("use") for item in crate["index"].values() if item["visibility"] == "public")
    return {use["id"] for use in uses if use}


def reexported(crate: Crate) -> set[str]:
    """Returns the names of the crates that define what this one re-exports."""
    summaries = (crate["paths"].get(str(used)) for used in used_ids(crate))
    return {summary["path"][0] for summary in summaries if summary}


def reachable(index: dict[str, Any], start: set[int]) -> set[int]:
    """Returns these ids, and those of all public items that the modules among them offer."""
    found: set[int] = set()
    left = list(start)
    while left:
        item = index.get(str(left.pop()))
        if item and item["visibility"] == "public" and item["id"] not in found:
            found.add(item["id"])
            left += item["inner"].get("module", {}).get("items", [])
            left.append(item["inner"].get("use", {}).get("id"))
    return found | start


def renumbered(value: Any, ids: dict[int, int], base: int, is_id: bool = False) -> Any:
    if isinstance(value, dict):
        return {key: renumbered(inner, ids, base, key in ID_KEYS) for key, inner in value.items()}
    if isinstance(value, list):
        return [renumbered(inner, ids, base, is_id) for inner in value]
    return ids.get(value, base + value) if is_id and isinstance(value, int) else value


def inlined(facade: Crate, others: dict[str, Crate]) -> Crate:
    crates = [facade]
    for crate in crates:
        crates.extend(others.pop(name) for name in sorted(reexported(crate)) if name in others)
    defined = {
        definition(summary): number * IDS_PER_CRATE + int(old)
        for number, crate in enumerate(crates)
        for old, summary in crate["paths"].items()
        if summary["crate_id"] == OWN
    }
    whole: Crate = facade | {"index": {}, "paths": {}, "external_crates": {}}
    # The facade comes last, when it is known what the modules of the others offer.
    for number, crate in reversed(list(enumerate(crates))):
        base = number * IDS_PER_CRATE
        foreign = ((int(old), definition(one)) for old, one in crate["paths"].items() if one["crate_id"] != OWN)
        ids = {old: defined[key] for old, key in foreign if key in defined}
        if crate is facade:
            # Other types stay foreign. As its own they could not be named, which seals the traits that take them.
            offered = reachable(whole["index"], {ids[old] for old in used_ids(crate) & ids.keys()})
            ids = {old: new for old, new in ids.items() if new in offered}
        for table in ("index", "paths"):
            for old, entry in crate[table].items():
                if int(old) not in ids:
                    owner = OWN if entry["crate_id"] == OWN else base + entry["crate_id"]
                    links: dict[str, Any] = {"links": {}} if table == "index" else {}
                    whole[table][str(base + int(old))] = renumbered(entry, ids, base) | {"crate_id": owner} | links
        whole["external_crates"] |= {str(base + int(old)): one for old, one in crate["external_crates"].items()}
    return whole


def main() -> None:
    # JSON has no cycles, and the collector would visit its millions of objects again and again.
    gc.disable()
    facade, *others = (json.loads(Path(file).read_text()) for file in sys.argv[1:])
    json.dump(inlined(facade, {name_of(crate): crate for crate in others}), sys.stdout)


if __name__ == "__main__":
    main()
