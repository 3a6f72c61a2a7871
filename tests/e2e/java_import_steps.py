#!/usr/bin/env python3
"""java_import_steps.py [RELEASE]: `raftmq import --from` is killed, or loses its link, at each step of a cut-over.

The old side is a master, the new one a group of three. After each attempt the new side does not serve, and the old one
does, by itself or after `--go-back`. The last attempt loses its link after the stop, and a repeat finishes. Needs root.
"""

import argparse
import json
import shutil
import time

import cluster as e2e
import java_import_hosts as hosts
import java_import_sites as sites
import remoting
from java_import import equal, refused
from java_import_network import create, send
from java_import_sites import eventually

TOPIC = "orders"


class Scene:
    def __init__(self, checks, site):
        self.checks, self.site, self.acknowledged = checks, site, 0
        self.old = site.add("a", 1)
        self.new = hosts.Name(site.folder, "new", site.machines, 20911)
        site.callback(self.new.close)
        self.new.name = self.old.name
        self.old.start_old(0)
        for number in self.new.numbers():
            self.new.start_new(number)
        create(self.old.master(), TOPIC, 1)
        send(self.old.address(0), TOPIC, b"x" * 100_000, 30)
        self.acknowledged = 30

    def start(self, *arguments):
        return self.site.start_import(*arguments, names=[self.new])

    def run(self, *arguments):
        return self.site.run_import(*arguments, names=[self.new])

    def accepts(self, address):
        try:
            send(address, TOPIC, b"probe")
        except (OSError, remoting.Failed):
            return False
        self.acknowledged += 1
        return True

    def serving(self):
        sides = {"old": self.old, "new": self.new}
        return [side for side, name in sides.items() if any(self.accepts(name.address(n)) for n in name.numbers())]

    def await_note(self, attempt, key, value):
        path = self.site.folder / "copies/a/takeover"
        deadline = time.monotonic() + sites.TIMEOUT
        while not (path.exists() and json.loads(path.read_text())[key] == value):
            attempt.must_run()
            assert time.monotonic() < deadline, attempt.text()
            time.sleep(0.005)

    def expect(self, sides, what):
        equal(self.checks, self.serving(), sides, what)

    def go_back(self, what):
        done = self.run("--go-back", f"--timeout={sites.TIMEOUT}s")
        self.checks.check(done.returncode == 0 and self.serving() == ["old"], f"{what}, --go-back helps", done.stderr)

    def interrupt(self, how, attempt):
        if how == "killed":
            return attempt.kill()
        self.site.desk.unplug()
        equal(self.checks, attempt.await_end(sites.TIMEOUT), 1, "an import without its link gives up")
        self.site.desk.plug_in()

    def before_the_stop(self, how):
        attempt = self.start("--cut-over", "--rate=1", "--timeout=3s", "--stop=exit 1")
        time.sleep(1.5)
        self.interrupt(how, attempt)
        self.expect(["old"], f"{how} during the copy, the old side serves")
        for seal in ("Begun", "Done"):
            attempt = self.start("--cut-over", "--timeout=5s", "--stop=sleep 60")
            self.await_note(attempt, "seal", seal)
            time.sleep(0.3)
            self.interrupt(how, attempt)
            self.expect([], f"{how} behind the fence ({seal}), nobody serves")
            self.go_back(f"{how} behind the fence ({seal})")

    def refusals(self):
        refused(self.checks, self.run("--cut-over", "--stop=exit 3"), "exit status: 3", "--stop may fail")
        self.expect(["old"], "which lifts the fence")
        attempt = self.start("--cut-over")
        eventually("the last read", lambda: attempt.must_run() or "stop the brokers" in attempt.text())
        create(self.old.address(0), "late", 1)
        ended = attempt.await_end(sites.TIMEOUT), "a topic was changed" in attempt.text(), self.serving()
        equal(self.checks, ended, (1, True, ["old"]), "a change after the last read ends the cut-over")
        done = self.site.run_import("--follow", "--to", self.new.receivers()[0], names=[self.new])
        refused(self.checks, done, "each new member of a once", "a member that is named twice is refused")

    def after_the_stop(self):
        self.run("--cut-over", "--stop", f"{self.old.kill_old()} $PPID")
        self.expect([], "killed after the stop, nobody serves")
        self.old.old[0].kill()
        self.old.start_old(0)
        eventually("the old master", lambda: sites.ask_table(self.old.address(0), remoting.GET_ALL_TOPICS))
        self.expect([], "an old broker that is started again refuses sends")
        self.go_back("killed after the stop")
        eventually("its registration", self.old.registered)

    def to_the_end(self):
        """A new member is away when the others have the last entries."""
        stop = f"{self.old.kill_old()} {self.new.new[2].pid}"
        done = self.run("--cut-over", "--timeout=4s", "--stop", stop)
        refused(self.checks, done, "repeat this", "a new member fails")
        self.expect([], "nobody serves before all new members have the log")
        self.new.new[2].kill()
        self.new.start_new(2)
        refused(self.checks, self.run("--cut-over"), "--unchanged", "stopped brokers may have served meanwhile")
        done = self.run("--cut-over", "--unchanged")
        self.checks.check(done.returncode == 0, "repeating the command finishes without the old broker", done.stderr)
        answer = eventually("the new side", lambda: send(self.new.master(), TOPIC, b"new"))
        equal(self.checks, int(answer["queueOffset"]), self.acknowledged, "the queue goes on at its offset")
        refused(self.checks, self.run("--go-back"), "has been started", "there is no going back now")
        shutil.move(self.site.folder / "copies", self.site.folder / "away")
        refused(self.checks, self.run("--go-back", "--broker=a"), "does not wait", "nor without the import's folder")
        shutil.move(self.site.folder / "away", self.site.folder / "copies")
        for number in self.new.numbers():
            self.new.new[number].kill()
            shutil.rmtree(self.new.folder / f"new{number}")
        for number in self.new.numbers():
            self.new.start_new(number)
        done = self.run("--cut-over", "--unchanged")
        refused(self.checks, done, "was emptied", "the copy of a drill is not given to new brokers")


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", choices=sites.SERVERS, nargs="?", default="5.5")
    with e2e.temporary_folder() as folder, hosts.Site(folder, parser.parse_args().release) as site:
        scene = Scene(checks, site)
        for how in ("killed", "cut off"):
            scene.before_the_stop(how)
        scene.refusals()
        scene.after_the_stop()
        scene.to_the_end()


if __name__ == "__main__":
    e2e.main(run)
