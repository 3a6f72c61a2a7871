#!/usr/bin/env python3
"""`raftmq import` takes over everything that a killed RocketMQ had.

A stock client fills a DLedger group, which changes its leader on the way, or a master with a slave. Then all are killed
with -9. The import is killed again and again until it has finished. Two members are added to the new broker, and it is
killed too. What they serve is compared with what the client had pulled from RocketMQ, and with its ledger of what was
pending. Folders that are in use, too few or damaged must be refused, and RocketMQ's must not change.
"""

import argparse
import contextlib
import dataclasses
import json
import pathlib
import time

import cluster as e2e
import java
import java_import_fill as filling
import java_import_sites as sites
import remoting
from java_import_fill import POPPERS, PULLERS
from java_import_sites import eventually, must


def refused(checks, done, words, name):
    checks.check(done.returncode == 1 and words in done.stderr, name, f"{done.returncode}: {done.stdout}{done.stderr}")


def equal(checks, got, wanted, name):
    checks.check(got == wanted, name, f"{got}, not {wanted}")


def file_times(stores):
    """Any write changes the ctime."""
    paths = [path for store in stores for path in pathlib.Path(store).rglob("*")]
    return {path: (path.stat().st_size, path.stat().st_ctime_ns) for path in paths}


def filled(checks, folder, new, options):
    """Returns the ledger of the killed brokers."""
    path = folder / "ledger.json"

    def while_running(old):
        eventually("the first saved tables", lambda: all((store / "config").exists() for store in old.stores()))
        refused(checks, new.run_import(*old.stores()), "is running", "running brokers are refused")

    if not path.exists():
        with (sites.OldPair if options.master else sites.OldGroup)(folder, filling.SETTINGS) as old:
            path.write_text(json.dumps(dataclasses.asdict(filling.fill(old, options.release, while_running))))
    return filling.Ledger(**json.loads(path.read_text()))


def check_refusals(checks, folder, new, stores):
    if len(stores) > 1:
        refused(checks, new.run_import(stores[-1]), "at least 2", "a minority is refused")
    else:
        slave = pathlib.Path(stores[0]).parents[1] / "n1/store"
        refused(checks, new.run_import(*stores, slave), "the master alone", "a master with its slave is refused")
    copies = [folder / f"copy{number}" for number in range(len(stores))]
    for store, copy in zip(stores, copies, strict=True):
        must("cp", "-r", "--sparse=always", store, copy)
    done = sites.run(e2e.binary(), "broker", "-c", new.conf(), "--set", f"storePathRootDir={copies[0]}")
    output = done.stdout + done.stderr
    checks.check(
        done.returncode and "raftmq import" in output, "a broker on RocketMQ's folder names the command", output
    )
    for copy in copies:
        with open(min([*copy.glob("commitlog/0*"), *copy.glob("dledger-*/data/0*")]), "r+b") as file:
            # Inside the body of the first message.
            file.seek(20_000)
            file.write(b"damage")
    words = f"{0:020}: the log cannot be read"
    refused(checks, new.run_import(*copies), words, "a damaged file is refused by its name")
    checks.check(not list(new.store.glob("commitlog/0*")), "nothing is written for what is refused")


def check_dry_run(checks, new, ledger):
    report = new.report("--dry-run", *ledger.stores)
    print(f"dry run: {report}")
    checks.check(not new.store.exists(), "a dry run writes nothing")
    wanted = {
        **ledger.pending,
        "messages": sum(len(queue) for queues in ledger.queues.values() for queue in queues),
        "tablesFolder": ledger.stores[-1],
    }
    equal(checks, {name: report[name] for name in wanted}, wanted, "the dry run counts messages and pending work")
    deleted = [
        f"6 messages of {name} are left out: the topic was deleted after them" for name in ("deleted", "recreated")
    ]
    warnings = sorted(text.split(". ")[0] for text in report["warnings"])
    equal(checks, warnings, [*deleted, "recreated was created again"], "it warns of the deleted topics alone")
    return report


def import_with_kills(checks, new, stores):
    """Each attempt lives a little longer than the one before."""
    new.follow(*stores[::-1]).kill()
    done = sites.run(e2e.binary(), "broker", "-c", new.conf())
    output = done.stdout + done.stderr
    checks.check(done.returncode and "import" in output, "a broker does not start on an unfinished import", output)
    must("rm", "-r", new.store)
    kills, seconds, note = 0, 0, new.store / "restore"
    while note.exists() or not (new.store / "identity").exists():
        attempt = java.Program(new.folder, "attempt", new.import_command(*stores))
        while not note.exists() and not attempt.has_ended():
            time.sleep(0.001)
        time.sleep(seconds)
        attempt.kill()
        if attempt.process.returncode > 0:
            raise e2e.Broken(f"the import after {kills} kills: {attempt.text()}")
        kills += note.exists()
        seconds = seconds * 1.1 + 0.002
    print(f"the import was killed {kills} times after it had begun to write")
    refused(checks, new.run_import(*stores), "has data", "a finished import is not overwritten")


class Comparison:
    """Compares the new group with the ledger."""

    def __init__(self, checks, new, steps, ledger):
        self.checks, self.new, self.steps, self.ledger = checks, new, steps, ledger
        self.address = new.leader_address()
        for topic, queues in ledger.queues.items():
            steps.await_route(topic, len(queues), self.address)

    def metric(self, name):
        return int(self.new.metric(self.new.await_leader(), f"raftmq_{name}"))

    def read(self, topic, queue_id=0):
        return self.steps("read", topic, queue_id)

    def messages(self):
        found = {}
        for topic, queues in self.ledger.queues.items():
            for queue_id, old in enumerate(queues):
                new = self.read(topic, queue_id)[: len(old) if topic in self.growing_topics() else None]
                found |= {(message["name"], topic, queue_id, message["offset"]): message for message in new}
                differing = [pair for pair in zip(old, new, strict=False) if comparable(pair[0]) != comparable(pair[1])]
                self.checks.check(
                    len(new) == len(old) and not differing,
                    f"queue {queue_id} of {topic}: {len(old)} messages are equal, with offsets and store times",
                    f"there are {len(new)}; {differing[:1]}",
                )
        lost = [name for name, place in self.ledger.acknowledged.items() if (name, *place) not in found]
        self.checks.check(not lost, f"{len(self.ledger.acknowledged)} acknowledged messages are at their offsets", lost)

    def growing_topics(self):
        return {topic for topic, _ in self.ledger.owed.values()} | {t for t in self.ledger.queues if POPPERS in t}

    def keys(self):
        sample = list(self.ledger.acknowledged.items())
        sample = [*sample[::9], ("recreated", self.ledger.acknowledged["recreated"])]
        wrong = [
            name
            for name, (topic, _, offset) in sample
            if [message["offset"] for message in self.steps("find", topic, name)] != [offset]
        ]
        self.checks.check(not wrong, f"{len(sample)} keys are found", wrong)

    def old_addresses(self):
        addresses = [message["physical"] for queue in self.ledger.queues["plain"] for message in queue]
        with remoting.Connection(self.address, sites.TIMEOUT) as connection:

            def is_found(address):
                header, _ = connection.call(remoting.VIEW_MESSAGE_BY_ID, {"topic": "plain", "offset": address})
                return header["code"] == remoting.SUCCESS

            self.checks.check(is_found(self.read("plain")[0]["physical"]), "a new physical offset finds its message")
            equal(self.checks, list(filter(is_found, addresses)), [], "no old physical offset finds a message")

    def settings(self):
        ledger = self.ledger
        topics = sites.ask_table(self.address, remoting.GET_ALL_TOPICS)["topicConfigTable"]
        groups = sites.ask_table(self.address, filling.GET_ALL_GROUPS)["subscriptionGroupTable"]
        for kind, names, old, new in (
            ("topics", ledger.queues, ledger.topics, topics),
            ("groups", (PULLERS, POPPERS), ledger.groups, groups),
        ):
            wanted = {name: old[name] for name in names}
            got = {name: {field: new.get(name, {}).get(field) for field in old[name]} for name in names}
            equal(self.checks, got, wanted, f"the settings of {len(names)} {kind} are equal")
        self.checks.check("deleted" not in topics, "the deleted topic stays deleted")
        modes = sites.ask_table(self.address, filling.GET_ALL_REQUEST_MODES)["messageRequestModeMap"]
        equal(self.checks, modes, ledger.modes, "the request modes are equal")
        offsets = sites.ask_table(self.address, remoting.GET_ALL_CONSUMER_OFFSETS)["offsetTable"]
        equal(self.checks, {key: offsets.get(key) for key in ledger.offsets}, ledger.offsets, "the offsets are equal")

    def pending_work(self):
        """The producer commits whatever it is asked about, so a transaction that had ended would come again."""
        ledger = self.ledger
        self.steps("answer", "COMMIT_MESSAGE")
        left = {
            "transactions_pending": 0,
            "delayed_messages": ledger.pending["delayedMessages"] - 2,
            "timers_waiting": max(0, ledger.pending["timerMessages"] - 1),
        }
        with contextlib.suppress(e2e.Broken):
            eventually("the pending work", lambda: all(self.metric(name) <= count for name, count in left.items()))
        equal(self.checks, {name: self.metric(name) for name in left}, left, "only what is not due still waits")
        delivered = [
            (topic, message)
            for topic in sorted({topic for topic, _ in ledger.owed.values()})
            for message in self.read(topic)[len(ledger.queues[topic][0]) :]
        ]
        got = sorted((message["name"], topic) for topic, message in delivered)
        wanted = sorted((name, topic) for name, (topic, _) in ledger.owed.items())
        equal(self.checks, got, wanted, f"{len(wanted)} pending messages come once, and nothing that was finished")
        due = {name: due_ms for name, (_, due_ms) in ledger.owed.items()}
        early = [message["name"] for _, message in delivered if message["stored"] < due.get(message["name"], 0)]
        equal(self.checks, early, [], "none comes early")

    def pops(self):
        """One old receipt makes its message visible, and the others acknowledge theirs."""
        receipts, wanted, got = dict(self.ledger.receipts), dict(self.ledger.poppable), []
        wanted["popped-1"], receipt = receipts.pop("popped-1")
        self.steps("change", "popped", POPPERS, receipt, 100)
        answers = {name: self.steps("ack", topic, POPPERS, receipt) for name, (topic, receipt) in receipts.items()}
        equal(self.checks, answers, dict.fromkeys(receipts, "OK"), f"{len(receipts)} old receipts are accepted")

        def pop_all():
            is_last = self.metric("pops_in_flight") == 0
            for topic in set(wanted.values()):
                for name, receipt in self.steps("pop", topic, POPPERS, 32, filling.DISTANT):
                    got.append((name, topic))
                    self.steps("ack", topic, POPPERS, receipt)
                    is_last = False
            return is_last and len(got) >= len(wanted)

        with contextlib.suppress(e2e.Broken):
            eventually("the popped messages", pop_all)
        equal(self.checks, sorted(got), sorted(wanted.items()), "pops return once what was not acknowledged")
        equal(self.checks, self.metric("pops_in_flight"), 0, "no popped message is left in flight")

    def sends(self):
        for topic, queue_id in (("plain", 0), ("plain", 2), ("recreated", 0), ("recreated", 1)):
            offset = self.steps("send", topic, queue_id, "new", 100, 0, 0)["offset"]
            equal(self.checks, offset, len(self.ledger.queues[topic][queue_id]), f"queue {queue_id} of {topic} goes on")


def comparable(message):
    return {**message, "physical": None}


def compare(checks, folder, new, ledger):
    new.kill("n1")
    with sites.Steps(folder, new.name_servers.split(";")[1], PULLERS) as steps:
        comparison = Comparison(checks, new, steps, ledger)
        comparison.settings()
        comparison.messages()
        comparison.keys()
        comparison.old_addresses()
        comparison.pending_work()
        if ledger.receipts:
            comparison.pops()
        comparison.sends()


def over_the_network(checks, folder, new, options):
    def cut_over(old):
        new.settings |= {"restoreFromImport": "true", "namesrvAddr": f"{new.name_servers};{old.name_server()}"}
        for name in new.all_nodes:
            new.restart(name)
        logs = [new.log_of(name) for name in new.all_nodes]
        eventually("the brokers to wait", lambda: all("waiting for `raftmq import" in log.read_text() for log in logs))
        receivers = ",".join(node["httpAddress"] for node in new.all_nodes.values())
        pids = [str(program.pid) for program in old.programs.values() if not program.has_ended()]
        arguments = ["--from", old.name_server(), "--to", receivers, "--dir", folder / "copies", "-o", "json"]
        stop = f"kill -9 {' '.join(pids)}"
        reports.extend(json.loads(must(e2e.binary(), "import", *arguments, "--cut-over", "--stop", stop)))

    reports = []
    with (sites.OldPair if options.master else sites.OldGroup)(folder / "old", filling.SETTINGS) as old:
        ledger = filling.fill(old, options.release, lambda _: None, cut_over)
    equal(checks, {name: reports[0][name] for name in ledger.pending}, ledger.pending, "it counts the pending work")
    new.await_ready()
    compare(checks, folder, new, ledger)


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", choices=sites.SERVERS)
    parser.add_argument("--master", action="store_true", help="a master with a slave instead of a DLedger group")
    parser.add_argument("--old", type=pathlib.Path, help="keeps RocketMQ's folders here; they can be used for an hour")
    parser.add_argument("--network", action="store_true", help="cut over with --from instead, without folders")
    options = parser.parse_args()
    sites.short_lived_jvms(options.release)
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        new, other = (stack.enter_context(sites.NewGroup(folder / name, **filling.DELAY_LEVELS)) for name in "ab")
        if options.network:
            return over_the_network(checks, folder, new, options)
        ledger = filled(checks, options.old or folder / "old", other, options)
        before = file_times(ledger.stores)
        report = check_dry_run(checks, new, ledger)
        check_refusals(checks, folder, other, ledger.stores)
        equal(checks, other.report(*ledger.stores), report, "an import does what its dry run said")
        import_with_kills(checks, new, ledger.stores)
        new.start_first()
        new.add_others()
        compare(checks, folder, new, ledger)
        checks.check(file_times(ledger.stores) == before, f"RocketMQ's {len(before)} files and folders are unchanged")


if __name__ == "__main__":
    e2e.main(run)
