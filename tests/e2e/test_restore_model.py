"""Draws sequences of writes, restores, recoveries and promotions, with faults of the bucket and the keys. Each command
fails and can be repeated, or leaves exactly the history that it printed. `RAFTMQ_MODEL_SEEDS=100-120` draws others."""

import base64
import contextlib
import itertools
import os
import random
import time

import pytest

import archived
import cluster as e2e
from archived import TIMEOUT, background, must, run

pytestmark = pytest.mark.e2e

STEPS = 8
FIRST, LAST = map(int, os.environ.get("RAFTMQ_MODEL_SEEDS", "1-2").split("-"))


class Model:
    def __init__(self, site, seed):
        self.site, self.random, self.numbers = site, random.Random(seed), itertools.count()
        self.keys = site.settings["archiveEncryptionKeyPath"] = site.folder / "keys"
        self.keys.write_bytes(base64.b64encode(self.random.randbytes(32)))
        self.live = site.original()
        # The options of a restore, each with the messages that it must give.
        self.goals = []
        self.write()

    def name(self):
        return f"n{next(self.numbers)}"

    def write(self):
        self.live.send(self.random.randint(1, 8), size=self.random.choice([100, 90_000]))
        self.history = self.live.messages()
        time.sleep(0.005)
        moment = int(time.time() * 1000)
        time.sleep(0.005)
        backup = self.live.backup(self.name())
        offset = ("--timeline", backup["timeline"], "--to-offset", backup["logEnd"])
        self.goals += [(goal, self.history) for goal in (("--to", moment), ("--backup", backup["name"]), offset)]

    @contextlib.contextmanager
    def fault(self, kinds):
        kind = self.random.choice(["none", *kinds])
        if kind == "none":
            yield kind
            return
        slices = sorted(self.site.folder.glob("bucket/*/*/*/log/*"), key=lambda path: path.stat().st_mtime_ns)
        victim = {"key": self.keys, "bucket": self.site.folder / "bucket"}.get(kind) or self.random.choice(slices[-4:])
        aside = victim.rename(self.site.folder / "aside")
        if kind == "key":
            victim.write_bytes(base64.b64encode(bytes(32)))
        elif kind == "cut":
            victim.write_bytes(aside.read_bytes()[:-1])
        try:
            yield kind
        finally:
            aside.replace(victim)

    def take_over(self, successor, arguments, kinds, wanted):
        self.live.kill("n1")
        command = ("restore", "-c", successor.conf, *arguments)
        with self.fault(kinds) as kind:
            done = run(*command)
        print(arguments, kind, done.returncode, done.stderr)
        if done.returncode != 0:
            assert (done.returncode, kind != "none") == (1, True)
            must(*command)
        successor.sent, self.live = self.live.sent, successor
        self.start(wanted)

    def start(self, wanted):
        self.live.start()
        assert self.live.messages() == wanted
        self.write()

    def restore(self):
        goal, wanted = self.random.choice([((), self.history), self.random.choice(self.goals), *self.goals[-6:-3]])
        self.take_over(self.site.broker(self.name()), goal, ["key", "bucket", "cut", "missing"], wanted)

    def recover(self):
        self.live.halt()
        must("recover", "--only-survivor", "--accept-loss", "-c", self.live.conf)
        self.start(self.history)

    def promote(self):
        standby, log = self.site.broker(self.name()), self.site.folder / f"{self.name()}.txt"
        with background(log, "restore", "-c", standby.conf, "--follow"):
            e2e.await_that("the standby", TIMEOUT, lambda: (standby.status("n1") or {}).get("reachedMs"))
        self.write()
        self.take_over(standby, ("--promote", "--accept-loss"), ["key", "cut"], self.history)


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_each_command_fails_and_can_be_repeated_or_leaves_the_history_that_was_asked_for(tmp_path, seed):
    with archived.in_folder(tmp_path) as site:
        model = Model(site, seed)
        for _ in range(STEPS):
            model.random.choice([model.write, model.restore, model.restore, model.recover, model.promote])()
