#!/usr/bin/env python3
"""history.py [SECONDS]: runs the clients and the oracle of the simulation against real brokers.

Producers, pullers and consumers record what they do and see, while faults hit one broker or all: kill -9, power cuts,
pauses, partitions, and disks that stall or are full; kills and power cuts also happen during the other faults. The
recorded history must keep the promises made to clients: all observers agree on one log, nothing is lost, offsets are
dense, messages respect real-time order, pulls have no gaps, consumer offsets never go back, and duplicates occur only
after an unknown outcome. The history of a run that breaks a promise is kept. Runs in its own network namespace; needs
root.
"""

import collections
import os
import random
import subprocess
import sys
import time

import cluster as e2e
import disks
import faults

# Pause between two faults. Unit: seconds.
CALM = 1.0
# Duration of a fault. Unit: seconds.
FAULT_MIN, FAULT_MAX = 0.2, 3.0
# Time without faults at the end of the run. Unit: seconds.
REST = 5
# Timeout for the program to read everything after the load. Unit: seconds.
PROGRAM_TIMEOUT = 600
# The command that builds the program if $RAFTMQ_HISTORY does not name it, and its timeout in seconds.
BUILD = ["cargo", "build", "--release", "--locked", "--quiet", "--package", "raftmq-tests", "--bin", "history"]
BUILD_TIMEOUT = 1500

# Small segments, so that the disks hold many of them; nothing may be deleted.
SETTINGS = {"mappedFileSizeCommitLog": 8 << 20, "cleanFileForciblyEnable": "false"}


class Nemesis:
    """Injects random faults."""

    def __init__(self, group, images, chance):
        self.group, self.images, self.chance = group, images, chance
        self.done = collections.Counter()

    def one(self):
        """Returns the name of a random broker."""
        return self.chance.choice(sorted(self.group.all_nodes))

    def step(self):
        """Injects a lasting fault, a crash, or a crash during a fault."""
        fault = self.chance.choice(LASTING)
        end = self.chance.choice(ENDS)
        if fault is None:
            end(self)
            return
        self.done[fault.__name__] += 1
        mend = fault(self.group, self.one())
        try:
            time.sleep(self.chance.uniform(FAULT_MIN, FAULT_MAX))
            if self.chance.random() < 0.3:
                end(self)
                time.sleep(self.chance.uniform(0, 1))
        finally:
            mend()

    def kill(self):
        """Kills a random broker with SIGKILL."""
        self.end_of([self.one()], "kill", self.kill_names)

    def kill_leader(self):
        """Kills the leader with SIGKILL, or a random broker if there is none."""
        self.end_of([self.group.leader() or self.one()], "kill_leader", self.kill_names)

    def kill_all(self):
        """Kills all brokers with SIGKILL at once."""
        self.end_of(sorted(self.group.all_nodes), "kill_all", self.kill_names)

    def power(self):
        """Cuts the power of a random broker."""
        self.end_of([self.one()], "power", self.cut_power)

    def power_of_all(self):
        """Cuts the power of all brokers at once."""
        self.end_of(sorted(self.group.all_nodes), "power_of_all", self.cut_power)

    def kill_names(self, names):
        """Kills these brokers with SIGKILL."""
        self.group.kill(*names)

    def cut_power(self, names):
        """Cuts the power of these brokers."""
        self.images.cut_power(names)

    def end_of(self, names, what, end):
        """Ends brokers and restarts them."""
        self.done[what] += 1
        end(names)
        time.sleep(self.chance.uniform(0, 1))
        for name in names:
            self.group.restart(name)


LASTING = (None, faults.paused, faults.stalled, faults.silent, faults.deaf, faults.cut_off, faults.full, faults.all_full)
ENDS = (Nemesis.kill, Nemesis.kill_leader, Nemesis.kill_all, Nemesis.power, Nemesis.power_of_all)


def run(checks):
    seconds = int(sys.argv[1]) if len(sys.argv) > 1 else 30
    program = os.environ.get("RAFTMQ_HISTORY") or build()
    seed = int(os.environ.get("RAFTMQ_HISTORY_SEED", time.time_ns() % 1_000_000))
    print(f"seed {seed}")
    faults.private_network()
    with e2e.temporary_folder() as folder:
        group = faults.Brokers(folder, SETTINGS)
        with disks.Images(group) as images:
            try:
                group.start()
                history(checks, program, group, Nemesis(group, images, random.Random(seed)), seconds)
            finally:
                group.stop()


def build():
    """Builds the program that contains the clients and the oracle, and returns its path."""
    subprocess.run(BUILD, cwd=e2e.REPOSITORY, check=True, timeout=BUILD_TIMEOUT)
    return str(e2e.built("history"))


def history(checks, program, group, nemesis, seconds):
    """Runs the load with faults, and checks the history."""
    environment = {
        **os.environ,
        "RAFTMQ_HISTORY_BROKERS": ",".join(group.addresses()),
        "RAFTMQ_HISTORY_SECONDS": str(seconds),
        "RAFTMQ_HISTORY_FILE": str(group.folder / "history.txt"),
    }
    clients = subprocess.Popen(
        [program], env=environment, stdout=subprocess.PIPE, text=True, preexec_fn=e2e.end_with_parent
    )
    end = time.monotonic() + seconds - REST
    while time.monotonic() < end:
        time.sleep(CALM)
        nemesis.step()
    output, _ = clients.communicate(timeout=PROGRAM_TIMEOUT)
    print(output, end="")
    done = nemesis.done
    print("done to brokers:", ", ".join(f"{name} {count}" for name, count in sorted(done.items())))
    checks.check(done.total() >= 3, "something was done to the brokers", done)
    group.note_deaths()
    checks.check(not group.deaths, "no broker ended by itself", group.deaths)
    checks.check(clients.returncode == 0, "the history is sound", f"exit code {clients.returncode}")


if __name__ == "__main__":
    e2e.main(run)
