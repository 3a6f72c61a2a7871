#!/usr/bin/env python3
"""build_times.py [COMMIT...] [--package NAME] [--rounds N] [--keep FOLDER]: how long the broker takes to build.

For each commit, by default the current one, it times a release build from scratch, dependencies included, then rebuilds
after a change of `broker/src` and after one of the crate below it, `replica`, and last a rebuild of the broker's
tests in the dev profile. Each commit is built in a temporary folder. A build from scratch takes about ten minutes on
two cores. The result is the median of the rounds. --keep saves the program of each commit as FOLDER/PACKAGE-COMMIT, for
the scripts that compare two programs.
"""

import argparse
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

REPOSITORY = pathlib.Path(__file__).resolve().parents[1]
COLUMNS = ["from nothing", "after broker/src", "after replica", "its tests after broker/src"]


def build(tree, *command):
    """Returns how long cargo takes. Unit: seconds."""
    environment = {**os.environ, "CARGO_TARGET_DIR": str(tree / "target"), "CARGO_TERM_COLOR": "never"}
    begin = time.monotonic()
    done = subprocess.run(
        ["cargo", *command, "--locked", "--quiet"], cwd=tree, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise SystemExit(f"cargo {' '.join(command)} fails:\n{done.stderr[-3000:]}")
    return time.monotonic() - begin


def touch(tree, name):
    """Changes the code of a file, so that its hash changes too."""
    with open(tree / name, "a", encoding="utf-8") as file:
        file.write(f"\n/// Nobody uses it.\npub const TOUCHED_{time.monotonic_ns()}: u8 = 0;\n")


def measure(commit, package, rounds, keep):
    """Returns the median time of each column over the rounds, or None where the commit lacks the crate. Unit: seconds."""
    folder = pathlib.Path(tempfile.mkdtemp(prefix="raftmq-build."))
    try:
        tree = folder / "tree"
        tree.mkdir()
        archive = subprocess.run(["git", "archive", commit], cwd=REPOSITORY, capture_output=True, check=True)
        subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
        release = ["build", "--release", "--package", package]
        tests = ["test", "--package", package, "--lib", "--no-run"]
        times = [[build(tree, *release)], [], [], []]
        if keep:
            shutil.copy2(tree / "target/release" / package, keep / f"{package}-{commit}")
        for _ in range(rounds):
            for column, name in ((1, "broker/src/lib.rs"), (2, "broker/replication/replica/src/lib.rs")):
                if (tree / name).exists():
                    touch(tree, name)
                    times[column].append(build(tree, *release))
            build(tree, *tests)
            touch(tree, "broker/src/lib.rs")
            times[3].append(build(tree, *tests))
        return [statistics.median(column) if column else None for column in times]
    finally:
        shutil.rmtree(folder)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commits", nargs="*", default=["HEAD"])
    parser.add_argument("--package", default="raftmq")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--keep", type=pathlib.Path, metavar="FOLDER")
    options = parser.parse_args()
    if options.keep and not options.keep.is_dir():
        parser.error(f"{options.keep} is no folder")
    print(f"{'commit':12}" + "".join(f"{column:>28}" for column in COLUMNS), flush=True)
    for commit in options.commits:
        times = measure(commit, options.package, options.rounds, options.keep)
        cells = ["-" if seconds is None else f"{seconds:.0f} s" for seconds in times]
        print(f"{commit[:11]:12}" + "".join(f"{cell:>28}" for cell in cells), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
