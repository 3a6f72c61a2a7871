"""Runs programs inside a capsule and restarts them when they end."""

import pathlib
import subprocess
import threading
import time

import capsule

LOGS = capsule.INSIDE / "logs"
PIDS = capsule.INSIDE / "pids"

# Timeout for a program to work. Unit: seconds.
READY_TIMEOUT = 120

# Timeout for a program to stop. Unit: seconds.
STOP_TIMEOUT = 20

# Pause before a program is restarted. Unit: seconds.
AGAIN = 0.2

# A program that ends this soon after its start, this many times in a row, does not work at all and is given up. Units:
# seconds; times.
SOON = 2
SOON_MAX = 20

POLL = 0.05


class Component(threading.Thread):
    """Runs one program and restarts it when it ends. Its process id is in a file, so that tests can kill it."""

    def __init__(self, name, arguments, environment=None, ends_often=False):
        super().__init__(name=name, daemon=True)
        # Whether tests may end the program soon after each start; then it is never given up.
        self.ends_often = ends_often
        self.arguments = [str(argument) for argument in arguments]
        self.environment = environment
        self.given_up = False
        self.stopping = False
        self.process = None

    def run(self):
        LOGS.mkdir(exist_ok=True)
        PIDS.mkdir(exist_ok=True)
        soon = 0
        while soon < SOON_MAX and not self.stopping:
            begin = time.monotonic()
            with open(LOGS / f"{self.name}.log", "ab") as log:
                self.process = subprocess.Popen(
                    self.arguments,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    env=self.environment,
                    preexec_fn=capsule.end_with_parent,
                )
            write_pid(PIDS / self.name, self.process.pid)
            code = self.process.wait()
            if self.stopping:
                return
            print(f"{self.name} ended with {code}", flush=True)
            soon = soon + 1 if time.monotonic() - begin < SOON and not self.ends_often else 0
            time.sleep(AGAIN)
        self.given_up = True

    def stop(self):
        """Stops the program for good: SIGTERM, then SIGKILL after a timeout."""
        self.stopping = True
        if self.process is not None:
            self.process.terminate()
        self.join(STOP_TIMEOUT)
        if self.process is not None and self.is_alive():
            self.process.kill()

    def await_that(self, condition):
        """Waits until `condition()` is true."""
        end = time.monotonic() + READY_TIMEOUT
        while not condition():
            if self.given_up or time.monotonic() > end:
                tail = (LOGS / f"{self.name}.log").read_text(errors="replace")[-3000:]
                raise capsule.Broken(f"{self.name} does not work:\n{tail}")
            time.sleep(POLL)


def write_pid(file, number):
    """Replaces the file at once, so that no reader finds it empty."""
    fresh = file.with_name(f".{file.name}")
    fresh.write_text(f"{number}\n")
    fresh.replace(file)


def pid(name):
    """Returns the process id of a component as seen inside the capsule."""
    return int(pathlib.Path(PIDS / name).read_text())
