#!/usr/bin/env python3
"""run.py [--markdown] [--check CHECK] [--lives] [--sample N] [--seed N] [NAME...]: plants known defects, one at a time,
and shows which check finds each of them, and how soon.

A mutant is a patch in this folder. Its header describes the defect and names the checks that should find it:

    What: a vote is answered before it is on disk
    Check: store, crash_points
    Lives: async

Checks run in this order until one fails, each up to its first failed test, which must fail again when it runs alone. A
mutant that passes all of them is a gap in the tests, and the script then exits with 1. It also does so if a check fails
without a mutant, or if a patch no longer fits the code. The work is done in two copies of the repository at a time;
their build results stay in ${RAFTMQ_CACHE:-~/.cache/raftmq}/mutants and take many GB. If the script is ended
early, each mutant that it has not judged counts as failed.

With --sample, or RAFTMQ_MUTANTS_SAMPLE, only that many are planted. Which ones follows from --seed, or
RAFTMQ_MUTANTS_SEED, by default the number of the day. Consecutive seeds go through all mutants before one comes again.

With --lives it shows what the simulation finds without a test written for the defect, and with which seed: only mutants
with a line "Lives" are planted, and lives with these classes of faults run until one fails. The same life must pass
without the mutant. RAFTMQ_SIM_SEEDS (12) is the maximum number of lives per mutant, RAFTMQ_SIM_SECONDS (900) how long
each has faults.
"""

import argparse
import concurrent.futures
import contextlib
import hashlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import typing

HERE = pathlib.Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]

# Timeouts of a build, of a check without a mutant, and of a life. Unit: seconds.
BUILD_TIMEOUT, CHECK_TIMEOUT, LIFE_TIMEOUT = 2400, 600, 1800
# A check with a mutant hangs, and so has failed, once it takes this many times as long as without, and a minute more.
PATIENCE = 4
LIVES_AT_A_TIME = 2

# Builds the program whose name follows. With both packages, the broker and the simulation share their libraries.
PROGRAM = ["cargo", "build", "--locked", "--package", "raftmq", "--package", "raftmq-tests", "--bin"]

# Matches the line of a failed test in the output of cargo test and of the scripts.
FAILED = re.compile(r"^(?:test (\S+) \.\.\. FAILED|FAIL (.*?)(?::.*)?)$", re.MULTILINE)

# The commands that run now. Each has a session of its own, so a signal for this script does not reach them.
RUNNING = set()

# The names of the chosen mutants that have no result yet, and the lock of this set and of the output.
UNJUDGED: set[str] = set()
REPORTING = threading.RLock()

# Unit: seconds.
DAY = 24 * 60 * 60


class Unusable(Exception):
    """A mutant cannot be judged."""


class Found(typing.NamedTuple):
    """The test that has found a mutant, and how long it took without the build. Unit: seconds."""

    test: str
    seconds: float


class Command(typing.NamedTuple):
    """A check that is a program of tests."""

    build: list
    run: list
    # Whether it is `cargo test`, which can run or skip single tests.
    is_cargo: bool = False

    def find(self, copy, mutant):
        """Returns how the check finds the mutant, or None."""
        usual = copy.once(tuple(self.run), lambda: self.time_without_mutant(copy))
        with copy.planted(mutant):
            timeout = PATIENCE * usual + 60
            found = self.failure(copy, timeout)
            if found and self.is_cargo and " " not in found.test:
                if not self.failure(copy, timeout, "--", "--exact", found.test):
                    # It may have failed for a reason of its own.
                    say(f"NOTE {mutant.name}: {found.test} fails only sometimes, and does not count")
                    return self.failure(copy, timeout, "--", "--skip", found.test)
            return found

    def time_without_mutant(self, copy):
        """Runs the check, which must pass; returns how long it took. Unit: seconds."""
        copy.build(self.build)
        begin = time.monotonic()
        if found := self.failure(copy, CHECK_TIMEOUT):
            raise Unusable(f"its check fails without it: {found.test}")
        return time.monotonic() - begin

    def failure(self, copy, timeout, *arguments):
        """Runs the check up to its first failure and returns that, or None."""
        copy.build(self.build)
        begin = time.monotonic()
        code, output = copy.run([*self.run, *arguments], timeout, until=FAILED)
        if code == 0:
            return None
        seconds, failed = time.monotonic() - begin, FAILED.search(output)
        if failed:
            return Found(failed[1] or failed[2], seconds)
        return Found("it does not end" if seconds >= timeout else f"it ends with {code}", seconds)


class Lives(typing.NamedTuple):
    """A check that runs lives of the simulation, from seed 1 on."""

    count: int
    # How long each has faults, in simulated time.
    seconds: int
    # The classes of faults; without them, each life chooses its own.
    classes: str = None
    mode: str = "group"

    def find(self, copy, mutant):
        """Returns how the lives find the mutant, or None."""
        whole = copy.once("simulation", lambda: copy.simulation("whole"))
        with copy.planted(mutant):
            program = copy.simulation("mutant")
        begin = time.monotonic()
        seeds = range(1, self.count + 1)
        with concurrent.futures.ThreadPoolExecutor(LIVES_AT_A_TIME) as pool:
            problems = pool.map(lambda seed: self.live(copy, program, seed), seeds)
            seed, problem = next((each for each in zip(seeds, problems) if each[1]), (None, None))
            seconds = time.monotonic() - begin
            pool.shutdown(cancel_futures=True)
        if problem is None:
            return None
        if without := self.live(copy, whole, seed):
            raise Unusable(f"seed {seed} fails without it too: {without}")
        return Found(f"seed {seed}: {problem}", seconds)

    def live(self, copy, program, seed):
        """Runs the life of a seed; returns why it fails, or None."""
        # The simulation starts its own lives with these settings.
        settings = [f"RAFTMQ_SIM_CHILD={seed}", f"RAFTMQ_SIM_SECONDS={self.seconds}", f"RAFTMQ_SIM_MODE={self.mode}"]
        settings += [f"RAFTMQ_SIM_FAULTS={self.classes}"] if self.classes else []
        code, output = copy.run(["env", *settings, program], LIFE_TIMEOUT)
        problem = re.search(r"^problem (.{1,90})", output, re.MULTILINE)
        return None if code == 0 else problem[1] if problem else f"it ends with {code}"


def cargo_test(package, *target):
    """Returns the check that runs the tests of a library, or another test target of its package."""
    command = ["cargo", "test", "--locked", "--package", package, *(target or ["--lib"])]
    return Command([*command, "--no-run"], command, is_cargo=True)


def layer_test(first, *others):
    """Returns the check that runs the tests of several libraries. A defect in one may show in the tests of another."""
    return cargo_test(f"raftmq-{first}", *(f"--package=raftmq-{name}" for name in others), "--lib")


# Checks that need only one part of the workspace. Their mutants have a copy of their own, because an incremental build
# uses little more than one core.
PARTS = ("auth", "frontend", "host", "namesrv", "operator", "remoting", "replica", "service", "state", "store", "tls")
CHECKS = {
    **{name: cargo_test(f"raftmq-{name}") for name in PARTS},
    "frontend": layer_test("remoting-admin", "http", "remoting-clients", "peers"),
    "service": layer_test("catalog", "consume", "groups", "maintenance", "monitoring", "node", "produce"),
    "broker": cargo_test("raftmq"),
    "cases": cargo_test("raftmq-tests", "--test", "cases", "--profile", "dev"),
    "crash_points": cargo_test("raftmq-tests", "--test", "crash_points", "--profile", "dev"),
    "mishaps": Command([*PROGRAM, "raftmq"], [sys.executable, "tests/e2e/mishaps.py"]),
    "repair": Command([*PROGRAM, "raftmq"], [sys.executable, "tests/e2e/repair.py"]),
    "pressure": Command([*PROGRAM, "raftmq"], [sys.executable, "tests/e2e/retention_pressure.py"]),
    # Enough lives for a defect that shows itself often.
    "simulation": Lives(24, 200),
    # Few lives choose this fault by themselves.
    "cloned": Lives(4, 300, "cloned"),
    "delivery": Lives(8, 300, mode="delivery"),
}


class Mutant:
    """A patch that plants one defect."""

    def __init__(self, path):
        self.path = path
        self.name = path.stem
        head, patch = path.read_text().split("\n\n", 1)
        fields = dict(line.split(": ", 1) for line in head.splitlines())
        self.what = fields["What"]
        self.lives = fields.get("Lives")
        self.files = re.findall(r"^\+\+\+ b/(.+)$", patch, re.MULTILINE)
        self.checks = {name: CHECKS[name] for name in fields["Check"].split(", ")}

    def first_check(self):
        """Returns the name of the check that runs first."""
        return next(iter(self.checks))


class Copy:
    """A copy of the repository to plant defects in."""

    def __init__(self, folder):
        self.folder = folder
        self.results = {}
        files = subprocess.run(["git", "ls-files", "-z"], cwd=REPOSITORY, capture_output=True, check=True).stdout
        for name in filter(None, files.decode().split("\0")):
            source, target = REPOSITORY / name, folder / name
            if source.is_file():
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(source, target)
        # Touch the files that mutants change: the last build may contain a defect and is newer than the originals.
        for mutant in all_mutants():
            for name in mutant.files:
                os.utime(folder / name)
        # Tests that are ended half way leave their files behind.
        (folder / "tmp").mkdir()
        cache = pathlib.Path(os.environ.get("RAFTMQ_CACHE", pathlib.Path.home() / ".cache/raftmq"))
        self.target = cache / "mutants" / folder.name
        self.environment = {
            **os.environ,
            "CARGO_INCREMENTAL": "1",
            "CARGO_TARGET_DIR": str(self.target),
            "CARGO_TERM_COLOR": "never",
            "PYTHONUNBUFFERED": "1",
            "RAFTMQ_BINARY": str(self.target / "debug/raftmq"),
            "TMPDIR": str(folder / "tmp"),
        }

    def once(self, key, work):
        """Returns the result of the work, which is done only the first time for this key."""
        if key not in self.results:
            self.results[key] = work()
        return self.results[key]

    @contextlib.contextmanager
    def planted(self, mutant):
        """Applies a patch for the duration of the context."""
        patch = ["patch", "--strip=1", "--batch", "--fuzz=0", "--no-backup-if-mismatch", f"--input={mutant.path}"]
        code, output = self.run([*patch, "--dry-run"], BUILD_TIMEOUT)
        if code != 0:
            raise Unusable(f"the patch does not fit: {output}")
        subprocess.run([*patch, "--quiet"], cwd=self.folder, check=True)
        try:
            yield
        finally:
            subprocess.run([*patch, "--quiet", "--reverse"], cwd=self.folder, check=True)

    def run(self, command, timeout, until=None):
        """Runs a command; returns (exit code, output). It is killed after the timeout, or at a line that matches."""
        process = subprocess.Popen(
            command,
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,
        )
        RUNNING.add(process)
        timer = threading.Timer(timeout, kill, [process])
        timer.start()
        lines = []
        with process:
            for line in process.stdout:
                lines.append(line)
                if until and until.match(line):
                    kill(process)
        timer.cancel()
        RUNNING.remove(process)
        return process.returncode, "".join(lines)

    def build(self, command):
        """Builds what a check needs."""
        code, output = self.run(command, BUILD_TIMEOUT)
        if code != 0:
            raise Unusable(f"it does not build:\n{output[-3000:]}")

    def simulation(self, name):
        """Builds the simulation from the current code and keeps it under this name."""
        self.build([*PROGRAM, "simulation"])
        return shutil.copy2(self.target / "debug/simulation", self.folder / f"simulation.{name}")


def kill(process):
    """Ends a command and everything that it has started."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def stop(number, _frame):
    """Ends the script at a signal, without waiting for its threads."""
    # Never released: a check that is killed here must not count as having found its mutant.
    REPORTING.acquire()
    fail_unjudged()
    for process in list(RUNNING):
        kill(process)
    os._exit(128 + number)


def fail_unjudged() -> None:
    """Counts the mutants without a result as failed."""
    with REPORTING:
        while UNJUDGED:
            conclude(min(UNJUDGED), "FAIL", "the run ended before it was judged")


def conclude(name: str, outcome: str, text: str) -> None:
    """Prints the result of a mutant."""
    with REPORTING:
        UNJUDGED.discard(name)
        say(f"{outcome} {name}: {text}")


def sample(mutants: list[Mutant], size: int, seed: int) -> list[Mutant]:
    """Returns the mutants whose turn it is with this seed."""
    # Similar names stand for similar defects, so the order is by hash.
    ring = sorted(mutants, key=lambda mutant: hashlib.sha256(mutant.name.encode()).digest())
    return [ring[(seed * size + step) % len(ring)] for step in range(min(size, len(ring)))]


def all_mutants():
    """Returns the mutants of this folder."""
    return [Mutant(path) for path in sorted(HERE.glob("*.patch"))]


def chosen_mutants(parser, given):
    """Returns the mutants that the command line selects, each with the checks that are to find it."""
    mutants = all_mutants()
    unknown = set(given.names) - {mutant.name for mutant in mutants}
    if unknown:
        parser.error(f"no such mutant: {', '.join(sorted(unknown))}")
    for mutant in mutants:
        if given.lives:
            count, seconds = os.environ.get("RAFTMQ_SIM_SEEDS", 12), os.environ.get("RAFTMQ_SIM_SECONDS", 900)
            lives = Lives(int(count), int(seconds), mutant.lives)
            mutant.checks = {f"lives with {mutant.lives}": lives} if mutant.lives else {}
        elif given.check:
            mutant.checks = {name: check for name, check in mutant.checks.items() if name == given.check}
    mutants = [mutant for mutant in mutants if mutant.checks and (not given.names or mutant.name in given.names)]
    if not mutants:
        parser.error("no mutant matches all of the options")
    if given.sample is None or given.names:
        return mutants
    if given.sample < 1:
        parser.error("a sample has at least one mutant")
    chosen = sample(mutants, given.sample, given.seed)
    settings = f"RAFTMQ_MUTANTS_SAMPLE={given.sample} RAFTMQ_MUTANTS_SEED={given.seed}"
    say(f"NOTE {len(chosen)} of {len(mutants)} mutants, by {settings}")
    return chosen


def judge(copy, mutant):
    """Plants a mutant and prints the result; returns its table row, or None if it was not found."""
    try:
        for name, check in mutant.checks.items():
            if found := check.find(copy, mutant):
                conclude(mutant.name, "PASS", f"{name} finds it in {found.seconds:.1f} s: {found.test}")
                return f"| `{mutant.name}` | {mutant.what} | {name} | {found.test} | {found.seconds:.1f} |"
        conclude(mutant.name, "FAIL", f"nothing finds that {mutant.what}")
    except Unusable as unusable:
        conclude(mutant.name, "FAIL", str(unusable))
    return None


def judge_all(folder, mutants):
    """Judges mutants in one copy of the repository; returns their rows."""
    copy = Copy(folder)
    # In this order, each build differs least from the one before.
    mutants = sorted(mutants, key=lambda mutant: (mutant.first_check(), mutant.files))
    return [judge(copy, mutant) for mutant in mutants]


def say(line):
    """Prints a line in one piece, whatever the other thread prints. Unbuffered, so that a signal's handler may too."""
    with REPORTING:
        os.write(sys.stdout.fileno(), f"{line}\n".encode())


def main():
    """Parses the command line and plants the mutants."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--markdown", action="store_true", help="prints the table for the documentation")
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--check", choices=CHECKS, help="only mutants that name this check, and only by it")
    only.add_argument("--lives", action="store_true", help="only mutants that name faults, and only by lives with these")
    size, seed = (os.environ.get(f"RAFTMQ_MUTANTS_{name}") or None for name in ("SAMPLE", "SEED"))
    parser.add_argument("--sample", type=int, default=size, help="only this many mutants, unless some are named")
    parser.add_argument("--seed", type=int, default=seed or int(time.time() // DAY), help="chooses the sample")
    parser.add_argument("names", nargs="*", help="mutants (all)")
    given = parser.parse_args()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)
    shares = {}
    for mutant in chosen_mutants(parser, given):
        shares.setdefault("parts" if mutant.first_check() in PARTS else "whole", []).append(mutant)
        UNJUDGED.add(mutant.name)
    try:
        with tempfile.TemporaryDirectory(prefix="raftmq-mutants.") as folder, concurrent.futures.ThreadPoolExecutor() as pool:
            judged = pool.map(lambda name: judge_all(pathlib.Path(folder, name), shares[name]), shares)
            rows = [row for share in judged for row in share]
    finally:
        fail_unjudged()
    if given.markdown:
        print("| Mutant | What is wrong | Check | Found by | Seconds |\n| --- | --- | --- | --- | ---: |")
        print("\n".join(sorted(filter(None, rows))))
    return 0 if all(rows) else 1


if __name__ == "__main__":
    sys.exit(main())
