#!/usr/bin/env python3
"""A RocketMQ 5.5.0 DLedger group is taken over while stock clients use it, and they are not restarted.

Producers and consumers of ordered, transactional, broadcast and popped messages run all the time. An import follows one
member, and is killed and started again. A cut-over fences and kills the old brokers, and the new broker starts at
the old leader's address. Nothing may be lost and the order must be kept; duplicates are counted.
"""

import argparse
import collections
import contextlib
import json
import time

import cluster as e2e
import java
import java_import_sites as sites
import remoting
from java_import_sites import eventually

TOPICS = ORDERED, TRANSACTED, BROADCAST, POPPED = ("ordered", "transacted", "broadcast", "popped")
QUEUES = 2
LOCK_QUEUES = 41
# Messages of each topic between two steps.
MESSAGES = 150
# Unit: seconds.
PAUSE_MAX = 5
ROUTE_REFRESH = 30

Event = collections.namedtuple("Event", "number queue offset time")


class Traffic:
    """The clients, and what they have printed."""

    def __init__(self, folder, name_server, *options):
        self.stop_file = folder / "stop"
        arguments = ["compat.Traffic", name_server, self.stop_file, *options]
        self.program = java.program(folder, "traffic", "import", *arguments)

    def events(self):
        """Returns them by kind and topic."""
        self.program.must_run()
        found = collections.defaultdict(list)
        for line in self.program.text().split("\n")[:-1]:
            words = line.split()
            if len(words) == 6 and words[1] in TOPICS:
                found[words[0], words[1]].append(Event(*map(int, words[2:5]), int(words[5]) / 1000))
        return found

    def await_progress(self):
        """Waits until each topic has carried messages that were sent after this call."""
        begin = time.time()

        def has_progressed():
            time.sleep(0.5)
            events = self.events()
            fresh = {topic: {e.number for e in events["sent", topic] if e.time > begin} for topic in TOPICS}
            return all(len(fresh[topic] & numbers(events["got", topic])) >= MESSAGES for topic in TOPICS)

        eventually("messages of each kind", has_progressed)

    def finish(self):
        """Stops the producers, and returns the events when the consumers have everything or have had their time."""
        self.stop_file.touch()
        eventually("the producers to stop", lambda: "stopped\n" in self.program.text())
        with contextlib.suppress(e2e.Broken):
            eventually("the consumers", lambda: time.sleep(0.5) or not any(missing(self.events()).values()))
        return self.events()


def numbers(events):
    return {event.number for event in events}


def missing(events):
    return {
        topic: sorted(
            numbers(events["commit" if topic == TRANSACTED else "sent", topic]) - numbers(events["got", topic])
        )
        for topic in TOPICS
    }


def prepare(old):
    address = old.address(old.await_leader())
    for topic in TOPICS:
        eventually(f"the creation of {topic}", lambda topic=topic: not remoting.create_topic(address, topic, QUEUES))
        remoting.create_group(address, topic)
    sites.use_pops(address, POPPED, POPPED)
    eventually("the routes", lambda: all(remoting.master(old.name_server(), topic) for topic in TOPICS))


def follower_first(old):
    leader = old.store(old.await_leader())
    return sorted(old.stores(), key=lambda store: store == leader)


def kill_command(old):
    return f"kill -9 {' '.join(map(str, old.pids().values()))}"


def go_back(old, new, traffic):
    """The cut-over is killed with the old brokers, and its second attempt finishes. The new broker does not start."""
    stores = follower_first(old)
    new.run_import("--cut-over", "--stop", f"{kill_command(old)} $PPID", *stores)
    old.kill_all()
    sites.must(*new.import_command("--cut-over", *stores))
    old.restart_as_saved()
    sites.must(*new.import_command("--go-back", f"--timeout={sites.TIMEOUT}s"))
    e2e.await_that("the old brokers", java.JVM_TIMEOUT, old.is_complete)
    traffic.await_progress()


def lock_as_stranger(address):
    """Returns the queues of the ordered topic that another consumer gets."""
    queues = [{"brokerName": sites.BROKER_NAME, "topic": ORDERED, "queueId": queue} for queue in range(QUEUES)]
    body = json.dumps({"consumerGroup": ORDERED, "clientId": "stranger", "mqSet": queues}).encode()
    return json.loads(remoting.ask(address, LOCK_QUEUES, body=body)[1])["lockOKMQSet"]


def take_over(checks, old, new, traffic, is_elsewhere):
    """Returns when the cut-over began and ended."""
    stores = follower_first(old)
    if not is_elsewhere:
        new.all_nodes["n1"]["address"] = old.address(old.await_leader())
    new.follow(*stores).kill()
    traffic.await_progress()
    with contextlib.ExitStack() as stack:
        follower = new.follow(*stores)
        stack.callback(follower.kill)
        traffic.await_progress()
        done = new.run_import(*stores)
        checks.check(done.returncode == 1 and "running" in done.stderr, "no end while RocketMQ runs", done.stderr)
        begin = time.time()
        sites.must(*new.import_command("--cut-over", "--stop", kill_command(old), *stores))
        imported = time.time()
        new.start_first()
        print(f"the cut-over took {imported - begin:.2f} s, the start {time.time() - imported:.2f} s")
        taken = lock_as_stranger(new.leader_address())
        checks.check(not taken, "orderly consumers keep their locks", taken)
        checks.check(follower.await_end(sites.TIMEOUT) == 0, "the import that followed has finished", follower.text())
        print(follower.text(), end="")
    return begin, imported


def repeats(topic, got):
    """RocketMQ itself commits some transactions twice. Those copies have their own offsets, and are no repeats."""
    return len(got) - len({event[:3] for event in got} if topic == TRANSACTED else numbers(got))


def judge(checks, events, cut_over, pause_max):
    for topic, lost in missing(events).items():
        got = events["got", topic]
        checks.check(not lost, f"{topic}: none of {len(numbers(got))} messages is lost", f"{len(lost)}: {lost[:20]}")
        times = [event.time for event in events["sent", topic]]
        pause = e2e.longest_gap(times, cut_over, times[-1])
        waited = e2e.longest_gap([event.time for event in got], cut_over, times[-1])
        duplicates = repeats(topic, got) - repeats(topic, [event for event in got if event.time < cut_over])
        checks.check(duplicates < MESSAGES, f"{topic}: consumers keep their place", f"{duplicates} duplicates")
        print(f"{topic}: {duplicates} duplicates; sends paused for {pause:.2f} s, deliveries for {waited:.2f} s")
        checks.speed(pause <= pause_max, f"{topic}: sends pause for at most {pause_max} s", f"{pause:.2f} s")
    wrong = numbers(events["got", TRANSACTED]) - numbers(events["commit", TRANSACTED])
    checks.check(not wrong, f"none of {len(events['rollback', TRANSACTED])} rolled back is delivered", sorted(wrong))
    for queue in range(QUEUES):
        first = list(dict.fromkeys(event.number for event in events["got", ORDERED] if event.queue == queue))
        checks.check(first and first == sorted(first), f"queue {queue} of {ORDERED} is consumed in order", first)
    for topic in (ORDERED, BROADCAST):
        moved = {event[:3] for event in events["sent", topic]} - {event[:3] for event in events["got", topic]}
        checks.check(not moved, f"{topic}: each message came from the offset that was acknowledged", sorted(moved)[:9])


def judge_commits(checks, events, imported):
    """RocketMQ commits a transaction for each answer to its checks. The new group must not add to that."""
    copies = collections.defaultdict(list)
    for event in set(events["stored", TRANSACTED]):
        copies[event.number].append(event.time)
    repeated = [(number, stored) for number, times in copies.items() for stored in sorted(times)[1:]]
    ours = [number for number, stored in repeated if stored > imported]
    print(f"RocketMQ has committed {len(repeated) - len(ours)} transactions again")
    checks.check(copies and not ours, "the new group commits no transaction again", ours)


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--go-back", action="store_true", help="first cut over, and go back to the old brokers")
    parser.add_argument("--elsewhere", action="store_true", help="the new broker has another address")
    options = parser.parse_args()
    sites.short_lived_jvms("5.5")
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        old = stack.enter_context(sites.OldGroup(folder / "old", {}))
        old.start()
        prepare(old)
        traffic = Traffic(folder, old.name_server())
        stack.callback(traffic.program.kill)
        traffic.await_progress()
        if options.go_back:
            go_back(old, sites.NewGroup(folder / "abandoned", namesrvAddr=old.name_server()), traffic)
        new = stack.enter_context(sites.NewGroup(folder / "new", namesrvAddr=old.name_server()))
        cut_over, imported = take_over(checks, old, new, traffic, options.elsewhere)
        traffic.await_progress()
        new.add_others()
        traffic.await_progress()
        events = traffic.finish()
        judge(checks, events, cut_over, PAUSE_MAX + ROUTE_REFRESH * options.elsewhere)
        judge_commits(checks, events, imported)


if __name__ == "__main__":
    e2e.main(run)
