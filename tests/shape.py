#!/usr/bin/env python3
"""shape.py [--at COMMIT] [--most N]: the structure of the Rust code.

Prints the crates with their sizes and their dependencies on each other, import cycles between files, and the longest
files and types. Test code counts only in the sizes of crates. `--at` examines an earlier commit, `--most` sets how many
files and types are listed (5).

A cycle is listed if its files belong to different parts, which are the top-level modules of the crates in `PROCESS`,
where everything meets. Any other crate is a single part, because only cargo enforces its boundaries. The exit code is 1
if a cycle is listed.
"""

import argparse
import collections
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib

REPOSITORY = pathlib.Path(__file__).resolve().parents[1]
FRONTENDS = ("remoting-admin", "remoting-clients", "peers")
SERVICES = ("catalog", "consume", "groups", "maintenance", "node", "produce", "assembly")
PROCESS = ("broker", *(f"broker/frontends/{name}" for name in FRONTENDS), *(f"broker/services/{name}" for name in SERVICES))
USE = re.compile(r"^\s*(?:pub(?:\([^)]*\))?\s+)?use\s+([^;]+);", re.MULTILINE)
INLINE_PATH = re.compile(r"\b((?:crate|super|self)(?:::\w+)+)")
IMPL = re.compile(r"impl(?:<.*?>)? (?:.* for )?&?(?:\w+::)*([A-Z]\w*)")


def is_test(path):
    """Returns whether the whole file is test code."""
    name = path.name
    return "tests" in path.parts[1:-1] or name in ("tests.rs", "test.rs") or name.endswith(("_test.rs", "_tests.rs"))


def code_of(text):
    """Returns the text without comments, strings and inline test modules, which end with a brace in column 0."""
    lines, after_mark, in_tests = [], False, False
    for line in text.splitlines():
        if in_tests:
            in_tests = line != "}"
            continue
        if after_mark and re.match(r"mod \w+ \{", line):
            in_tests, after_mark = True, False
            continue
        after_mark = line == "#[cfg(test)]"
        lines.append(re.sub(r"(?<!:)//.*", "", line))
    return re.sub(r'"(?:[^"\\]|\\.)*"', '""', "\n".join(lines), flags=re.DOTALL)


def paths_of(tree):
    """Returns the paths in the tree of a `use`, each with the name it introduces."""
    tree = tree.strip()
    begin = tree.find("{")
    if begin < 0:
        path, _, alias = tree.partition(" as ")
        parts = [part.strip() for part in path.split("::") if part.strip()]
        return [(parts, alias.strip() or parts[-1])] if parts else []
    prefix = [part.strip() for part in tree[:begin].split("::") if part.strip()]
    items, depth = [""], 0
    for char in tree[begin + 1 : tree.rindex("}")]:
        depth += {"{": 1, "}": -1}.get(char, 0)
        if char == "," and depth == 0:
            items.append("")
        else:
            items[-1] += char
    found = []
    for parts, name in (path for item in items for path in paths_of(item)):
        found.append((prefix, prefix[-1]) if parts == ["self"] else (prefix + parts, name))
    return found


class Modules:
    """The modules of one crate and their imports of each other."""

    def __init__(self, folder):
        self.named, self.inline = {}, {}
        for path in sorted(folder.glob("src/**/*.rs")):
            module = path.relative_to(folder / "src").with_suffix("").parts
            if is_test(path) or module == ("main",) and (folder / "src/lib.rs").exists():
                continue
            module = module[:-1] if module[-1] in ("mod", "lib", "main") else module
            code = code_of(path.read_text())
            self.named[module] = {name: parts for use in USE.findall(code) for parts, name in paths_of(use)}
            self.inline[module] = [path.split("::") for path in INLINE_PATH.findall(USE.sub("", code))]
        self.imports = {module: self._imports(module) for module in self.named}

    def _imports(self, module):
        paths = [*self.named[module].values(), *self.inline[module]]
        found = {self._owner(module, path, set()) for path in paths}
        return found - {None, module}

    def _owner(self, module, path, seen):
        """Returns the module that a path leads to, starting from another one, or None if it is outside the crate."""
        here, rest = module, list(path)
        if rest[0] == "crate":
            here, rest = (), rest[1:]
        elif rest[0] in ("super", "self"):
            while rest and rest[0] in ("super", "self"):
                here, rest = here[:-1] if rest[0] == "super" else here, rest[1:]
        elif (*module, rest[0]) not in self.named:
            return None
        while rest and (*here, rest[0]) in self.named:
            here, rest = (*here, rest[0]), rest[1:]
        # A re-exported name belongs to the module that defines it.
        passed_on = self.named.get(here, {}).get(rest[0]) if rest else None
        if passed_on is None or (here, rest[0]) in seen:
            return here
        return self._owner(here, passed_on + rest[1:], seen | {(here, rest[0])})

    def circles(self):
        """Returns the sets of modules that import each other directly or indirectly."""
        reached = {module: self._reached(module) for module in self.imports}
        found = set()
        for module, others in reached.items():
            circle = frozenset(other for other in others if module in reached[other])
            if len(circle) > 1:
                found.add(circle)
        return found

    def _reached(self, module):
        reached, left = set(), [module]
        while left:
            for other in self.imports.get(left.pop(), ()):
                if other not in reached:
                    reached.add(other)
                    left.append(other)
        return reached


def crates(root):
    """Returns (folder, name, dependencies on our own crates) of each package."""
    manifests = {path.parent: tomllib.loads(path.read_text()) for path in root.glob("**/Cargo.toml")}
    packages = {folder: manifest for folder, manifest in manifests.items() if "package" in manifest}
    names = {manifest["package"]["name"] for manifest in packages.values()}
    for folder, manifest in sorted(packages.items()):
        used = sorted(names & manifest.get("dependencies", {}).keys())
        yield folder, manifest["package"]["name"], used


def names(folder, path):
    """Returns whether a file belongs to the crate in a folder. A folder below `tests` may contain files of two
    crates."""
    if (folder / "src").exists():
        return True
    manifest = (folder / "Cargo.toml").read_text()
    root = folder / "lib.rs"
    declared = re.findall(r"mod (\w+);", root.read_text()) if root.exists() else []
    parts = path.relative_to(folder).with_suffix("").parts
    return parts[0] in declared or path.relative_to(folder).as_posix() in manifest


def lines_of_types(text):
    """Returns (type, lines) of each `impl` in a file."""
    begun = None
    for number, line in enumerate(code_of(text).splitlines()):
        if match := IMPL.match(line):
            begun = (match[1], number)
        if begun and line == "}":
            yield begun[0], number - begun[1] + 1
            begun = None


def print_shape(root, most):
    """Prints the structure; returns whether it is free of import cycles."""
    folders = list(crates(root))
    counted, files, types = {}, [], collections.Counter()
    for path in root.glob("**/*.rs"):
        around = [folder for folder, *_ in folders if path.is_relative_to(folder)]
        around.sort(key=lambda folder: len(folder.parts))
        owner = next((folder for folder in reversed(around) if names(folder, path)), around[0])
        text = path.read_text()
        lines = text.count("\n")
        counted[owner] = counted.get(owner, 0) + lines
        if owner.is_relative_to(root / "tests") or is_test(path.relative_to(root)):
            continue
        files.append((lines, path.relative_to(root)))
        for name, length in lines_of_types(text):
            types[f"{name} ({owner.relative_to(root)})"] += length
    total = sum(counted.values())
    print(f"{total} lines of Rust in {len(folders)} crates")
    for folder, name, used in folders:
        lines = counted.get(folder, 0)
        print(f"{lines:8} {lines / total:4.0%} {name}" + (f" uses {', '.join(used)}" if used else ""))
    print("\ncircles of imports between parts of the process:")
    circles = [circle for crate in PROCESS for circle in Modules(root / crate).circles()]
    circles = [circle for circle in circles if len({module[:1] for module in circle}) > 1]
    for circle in circles:
        parts = sorted({module[0] if module else "lib" for module in circle})
        print(f"{len(circle):8} files of {len(parts)} parts: {', '.join(parts)}")
    print("" if circles else "    none")
    print("longest files:", *(f"{lines:8} {path}" for lines, path in sorted(files, reverse=True)[:most]), sep="\n")
    print("\ntypes with the longest impl:", *(f"{lines:8} {name}" for name, lines in types.most_common(most)), sep="\n")
    return not circles


def copy_tree(commit, folder):
    """Copies the files of a commit, or else those of the work tree that git does not ignore."""

    def git(*arguments):
        return subprocess.run(["git", *arguments], cwd=REPOSITORY, capture_output=True, check=True).stdout

    if commit:
        subprocess.run(["tar", "-x", "-C", folder], input=git("archive", commit), check=True)
        return
    for name in git("ls-files", "--cached", "--others", "--exclude-standard", "-z").decode().split("\0"):
        if (REPOSITORY / name).is_file():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPOSITORY / name, folder / name)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--at", metavar="COMMIT", help="an earlier commit; otherwise the work tree")
    parser.add_argument("--most", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        copy_tree(options.at, pathlib.Path(folder))
        return 0 if print_shape(pathlib.Path(folder), options.most) else 1


if __name__ == "__main__":
    sys.exit(main())
