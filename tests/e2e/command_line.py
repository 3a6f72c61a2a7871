#!/usr/bin/env python3
"""command_line.py [--java]: runs every command of `broker/docs/command-line.md` against a cluster.

The output of commands is compared with the state of the broker. Wrong input must end with the documented exit codes and
say what to do. The live view runs in a terminal and must restore it; bash must complete names. A leader is killed with
`kill -9` while lines are sent and followed: each must arrive once, in the order of its queue. With --java the commands
run against a name server and a broker of RocketMQ 5.5.0 instead, and the page must have a row for each command of its
`mqadmin`.
"""

import fcntl
import json
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import threading
import time

import cluster as e2e
import java
import remoting

PAGE = e2e.REPOSITORY / "broker" / "docs" / "command-line.md"

TOPIC, OTHER, GROUP, CLONE = "cli_orders", "cli_other", "cli_group", "cli_clone"
QUEUES = 4
# Timeouts for a command, and for a change to be known everywhere. Unit: seconds.
COMMAND_TIMEOUT = 60
KNOWN_SOON = 15
DONE, FAILED, USAGE = 0, 1, 2

GET_TOPIC_CONFIG = 351

# Number of lines sent first, enough to reach every queue, and the total with the single messages.
FIRST_LINES = 16
MESSAGES = FIRST_LINES + 1

# Rows and columns of the terminal, and the escape sequence that restores it for the shell.
TERMINAL_SIZE = (40, 120)
LEAVES = b"\x1b[?1049l"

# Makes bash complete its last argument and prints the candidates.
COMPLETES = """
source <("$0" completion bash)
COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); COMP_TYPE=9
_clap_complete_raftmq "$1" "${@: -1}"
printf '%s\\n' "${COMPREPLY[@]}"
"""

# Number of lines sent and followed while a leader dies, and the pause between two of them.
LINES = 400
LINE_PAUSE = 0.01


class CommandLine:
    """Runs the program against one cluster."""

    def __init__(self, name_server):
        self.environment = {**os.environ, "NAMESRV_ADDR": name_server, "TERM": "xterm"}
        self.environment.pop("RAFTMQ_NAMESRV", None)

    def start(self, *words, **pipes):
        """Starts a command."""
        words = [e2e.binary(), *(str(word) for word in words)]
        return subprocess.Popen(words, env=self.environment, text=True, preexec_fn=e2e.end_with_parent, **pipes)

    def call(self, *words, lines="", code=DONE):
        """Runs a command that must exit with `code`; returns its output, or its error output if it is meant to fail."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = self.start(*words, **pipes)
        try:
            output, errors = process.communicate(lines, timeout=COMMAND_TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            raise e2e.Broken(f"raftmq {' '.join(map(str, words))} takes more than {COMMAND_TIMEOUT} s") from None
        if process.returncode != code:
            called = " ".join(map(str, words))
            raise e2e.Broken(f"raftmq {called} ended with {process.returncode}, not {code}: {output}{errors}")
        return output if code == DONE else errors

    def json(self, *words, **options):
        """Runs a command with JSON output and returns the result."""
        return json.loads(self.call(*words, "--output", "json", **options))

    def messages(self, topic, *words):
        """Returns the messages that `consume` prints, one object each."""
        return [json.loads(line) for line in self.call("consume", topic, *words, "-o", "json").splitlines()]


class Terminal:
    """A command running in its own terminal."""

    def __init__(self, cli, *words):
        # Keep this end open, to compare its settings later.
        self.keys, self.line = pty.openpty()
        fcntl.ioctl(self.line, termios.TIOCSWINSZ, struct.pack("HHHH", *TERMINAL_SIZE, 0, 0))
        self.before = termios.tcgetattr(self.line)
        self.shown = b""
        self.process = cli.start(*words, stdin=self.line, stdout=self.line, stderr=self.line)

    def read(self, seconds):
        """Reads output for at most this time; returns whether there was any."""
        ready, _, _ = select.select([self.keys], [], [], seconds)
        if ready:
            self.shown += os.read(self.keys, 65536)
        return bool(ready)

    def await_text(self, text):
        """Waits until the terminal shows a text."""
        end = time.monotonic() + KNOWN_SOON
        while text.encode() not in self.shown:
            if time.monotonic() > end:
                raise e2e.Broken(f"the terminal does not show {text}: {self.shown[-4000:]!r}")
            self.read(0.1)

    def press(self, keys):
        """Types keys."""
        os.write(self.keys, keys)

    def end(self):
        """Waits for the command to end; returns its exit code and whether the terminal settings are restored."""
        end = time.monotonic() + KNOWN_SOON
        # Keep reading: a full terminal buffer would block the command.
        while self.process.poll() is None and time.monotonic() < end:
            self.read(0.1)
        while self.read(0):
            pass
        is_as_before = termios.tcgetattr(self.line) == self.before
        for end_of_line in (self.keys, self.line):
            os.close(end_of_line)
        return self.process.poll(), is_as_before


def has_route(name_server, topic):
    """Returns whether a name server has a route for a topic."""
    connection = remoting.Connection(name_server)
    try:
        header, _ = connection.call(remoting.GET_ROUTE, {"topic": topic, "acceptStandardJsonOnly": "true"})
    finally:
        connection.close()
    return header["code"] == remoting.SUCCESS


class Round:
    """Runs all commands against one cluster. `address` is that of the leader."""

    def __init__(self, checks, name, name_server, broker, address):
        self.checks, self.name, self.broker, self.address = checks, name, broker, address
        self.name_server = name_server
        self.cli = CommandLine(name_server)

    def check(self, ok, what, detail=""):
        """Records a check, prefixed with the name of the cluster."""
        self.checks.check(ok, f"{self.name}: {what}", detail)

    def equal(self, found, expected, what):
        """Checks that two values are equal."""
        self.check(found == expected, what, f"{found!r} instead of {expected!r}")

    def run(self):
        """Runs all parts, topics first because the others need them."""
        self.topics()
        self.sends()
        self.reads()
        self.groups()
        self.single_messages()
        self.dead_letters()
        self.brokers()
        self.repeats()
        self.live_view()
        self.completion()
        self.contexts()
        self.wrong_input()
        self.deletes()

    def config(self, topic):
        """Returns the configuration of a topic at the broker."""
        _, body = remoting.ask(self.address, GET_TOPIC_CONFIG, {"topic": topic})
        return json.loads(body)

    def has_route(self, topic):
        """Returns whether the name server has a route for a topic."""
        return has_route(self.name_server, topic)

    def topics(self):
        """Tests topic create, list, show and update."""
        self.cli.call("topic", "create", TOPIC, "--queues", QUEUES, "--type", "normal", "--broker", self.broker)
        self.cli.call("topic", "create", OTHER, "-q", 1)
        config = self.config(TOPIC)
        shown = (config["readQueueNums"], config["writeQueueNums"], config["perm"], config["attributes"]["message.type"])
        self.equal(shown, (QUEUES, QUEUES, 6, "NORMAL"), "topic create")
        e2e.await_that("the route of the new topic", KNOWN_SOON, lambda: self.has_route(TOPIC))
        errors = self.cli.call("topic", "create", TOPIC, code=FAILED)
        self.check("topic update" in errors, "a topic is not created twice", errors)
        self.cli.call("topic", "update", TOPIC, "--perm", "r")
        config = self.config(TOPIC)
        self.equal((config["perm"], config["readQueueNums"]), (4, QUEUES), "topic update changes what is named alone")
        self.cli.call("topic", "update", TOPIC, "--perm", "rw")
        (on,) = self.cli.json("topic", "show", TOPIC)["brokers"]
        self.equal((on["broker"], on["leader"], on["perm"]), (self.broker, self.address, "rw"), "topic show")
        listed = [row["topic"] for row in self.cli.json("topic", "list")]
        self.check(TOPIC in listed and "TBW102" not in listed, "topic list", listed)
        self.check("TBW102" in self.cli.call("topic", "list", "--all"), "topic list of all, as a table")

    def sends(self):
        """Tests produce, with messages from arguments and from standard input."""
        words = ["--body", "first", "-k", "key1", "-k", "key2", "--tag", "A", "--property", "size=7", "--queue", 2]
        self.first = self.cli.json("produce", TOPIC, *words)
        self.equal((self.first["queue"], self.first["offset"]), (2, 0), "produce to a queue")
        self.equal(remoting.queue_bounds(self.address, TOPIC, 2), (0, 1), "the broker has the message")
        lines = "".join(f"line {number}\n" for number in range(FIRST_LINES))
        sent = self.cli.call("message", "send", TOPIC, "--tag", "B", "-o", "json", lines=lines + "\n")
        places = {(row["queue"], row["offset"]) for row in map(json.loads, sent.splitlines())}
        self.equal(len(places), FIRST_LINES, "message send of lines, without the empty one")
        self.equal({queue for queue, _ in places}, set(range(QUEUES)), "lines go to all queues")
        self.equal(len(self.cli.call("produce", OTHER, "--body", "x", "--count", 3).splitlines()), 3, "produce --count")

    def reads(self):
        """Tests consume without a group."""
        bodies = set(self.cli.call("consume", TOPIC).splitlines())
        self.equal(bodies, {"first", *(f"line {number}" for number in range(FIRST_LINES))}, "consume prints all messages")
        (first,) = self.cli.messages(TOPIC, "--tag", "A || C")
        shown = (first["body"], first["keys"], first["tag"], first["properties"]["size"], first["uniqueKey"])
        self.equal(shown, ("first", ["key1", "key2"], "A", "7", self.first["uniqueKey"]), "consume --tag")
        self.cli.call("cluster", "config", self.broker, "--set", "enablePropertyFilter=true")
        self.equal([row["body"] for row in self.cli.messages(TOPIC, "--sql", "size > 3")], ["first"], "consume --sql")
        self.equal(len(self.cli.messages(TOPIC, "--max", 4)), 4, "consume --max")
        self.equal(len(self.cli.messages(TOPIC, "--from", "1h")), MESSAGES, "consume --from a time ago")
        (at,) = self.cli.messages(TOPIC, "--queue", 2, "--offset", 0, "--max", 1)
        self.equal(at["body"], "first", "consume --offset")
        begin = time.monotonic()
        self.cli.call("produce", OTHER, "--body", "late", "--delay", "2s", "--tag", "late")
        late = self.cli.call("consume", OTHER, "--follow", "--max", 1, "--tag", "late")
        self.equal(late, "late\n", "consume --follow")
        waited = time.monotonic() - begin
        # RocketMQ rounds the time down to a second.
        self.check(1 <= waited < KNOWN_SOON, "a delayed message comes when it is due", waited)

    def lag(self, group=GROUP):
        """Returns how many messages of the topic the group has not consumed."""
        return self.cli.json("group", "lag", group, "--topic", TOPIC)["lag"]

    def groups(self):
        """Tests the group commands: offsets and members."""
        self.cli.call("group", "create", GROUP, "--retries", 3)
        self.cli.call("group", "create", CLONE)
        rows = {row["group"]: row for row in self.cli.json("group", "list")}
        self.equal(rows[GROUP]["retryMaxTimes"], 3, "group create and list")
        self.cli.call("group", "update", GROUP, "--retries", 5)
        shown = self.cli.json("group", "show", GROUP)
        self.equal((shown["retryMaxTimes"], shown["members"]), (5, []), "group update and show")
        self.equal(len(self.cli.messages(TOPIC, "--group", GROUP, "--max", 3)), 3, "consume --group --max")
        self.equal(len(self.cli.messages(TOPIC, "--group", GROUP)), MESSAGES - 3, "a group goes on where it was")
        self.equal((self.cli.messages(TOPIC, "--group", GROUP), self.lag()), ([], 0), "then it has all")
        plan = self.cli.json("group", "reset", GROUP, TOPIC, "--to", "earliest")
        self.equal((plan["applied"], self.lag()), (False, 0), "group reset without --yes changes nothing")
        self.equal({row["toOffset"] for row in plan["queues"]}, {0}, "and shows where it would go")
        self.cli.call("group", "reset", GROUP, TOPIC, "--to", "earliest", "--yes")
        self.equal(self.lag(), MESSAGES, "group reset to the earliest message")
        self.cli.call("group", "reset", GROUP, TOPIC, "--to-time", "now", "--yes")
        self.equal(self.lag(), 0, "group reset to a time")
        one_queue = ["group", "reset", GROUP, TOPIC, "--to-offset", 0, "--queue", 2, "--yes"]
        self.cli.call("cluster", "config", self.broker, "--set", "useServerSideResetOffset=false")
        errors = self.cli.call(*one_queue, code=FAILED)
        self.check("leave --queue out" in errors, "a broker that would reset all queues is not asked for one", errors)
        self.cli.call("cluster", "config", self.broker, "--set", "useServerSideResetOffset=true")
        self.cli.call(*one_queue)
        committed = remoting.committed_offset(self.address, GROUP, TOPIC, 2)
        expected = remoting.queue_bounds(self.address, TOPIC, 2)[1]
        self.equal((committed, self.lag()), (0, expected), "group reset of one queue")
        self.cli.call("group", "clone-offsets", GROUP, CLONE, "--yes")
        self.equal(self.lag(CLONE), self.lag(), "group clone-offsets")
        self.cli.call("group", "mode", GROUP, TOPIC, "pull")
        self.check(GROUP in self.cli.call("group", "lag"), "group lag of all groups")
        self.check(GROUP in self.cli.json("topic", "show", TOPIC)["groups"], "topic show names the groups")
        self.cli.call("group", "member", GROUP, "nobody", code=FAILED)

    def single_messages(self):
        """Tests message show, find and resend."""
        by_key = self.cli.json("message", "show", TOPIC, self.first["uniqueKey"])
        by_id = self.cli.json("message", "show", TOPIC, self.first["messageId"])
        self.equal((by_key["body"], by_id), ("first", by_key), "message show by unique key and by id")
        self.equal(self.cli.json("message", "find", TOPIC, "--key", "key2"), [by_key], "message find by key")
        found = self.cli.json("message", "find", TOPIC, "--queue", 2, "--offset", 0)
        self.equal(found, [by_key], "message find by place")
        (again,) = self.cli.json("message", "resend", TOPIC, self.first["messageId"], "--to", OTHER)
        (copy,) = self.cli.json("message", "find", OTHER, "--queue", again["queue"], "--offset", again["offset"])
        self.equal((copy["body"], copy["tag"], copy["keys"]), ("first", "A", ["key1", "key2"]), "message resend")

    def dead_letters(self):
        """Tests consume --dead-letter: a message that a group cannot process no longer blocks it."""
        (given_up,) = self.cli.messages(OTHER, "--group", GROUP, "--max", 1, "--dead-letter")
        letters = f"%DLQ%{GROUP}"
        e2e.await_that("the route of the dead letters", KNOWN_SOON, lambda: self.has_route(letters))
        (letter,) = self.cli.messages(letters)
        shown = (letter["body"], letter["uniqueKey"], letter["properties"]["RETRY_TOPIC"])
        self.equal(shown, (given_up["body"], given_up["uniqueKey"], OTHER), "consume --dead-letter")
        (following,) = self.cli.messages(OTHER, "--group", GROUP, "--queue", given_up["queue"], "--max", 1)
        self.equal(following["offset"], given_up["offset"] + 1, "the group goes on behind it")

    def brokers(self):
        """Tests cluster and its subcommands."""
        rows = self.cli.json("cluster", "list")
        leaders = [row["address"] for row in rows if (row["broker"], row["id"]) == (self.broker, 0)]
        self.equal(leaders, [self.address], "cluster list")
        self.check(all(row["version"] == "V5_5_0" for row in rows), "cluster list has the releases", rows)
        self.check("commitLogMaxOffset" in self.cli.json("cluster", "status", self.broker), "cluster status")
        self.cli.call("cluster", "config", self.address, "--set", "maxMessageSize=1048576")
        (config,) = self.cli.json("cluster", "config", self.address, "maxMessageSize")
        self.equal(config["config"], {"maxMessageSize": "1048576"}, "cluster config")
        self.cli.call("cluster", "config", self.address, "--set", "maxMessageSize=4194304")
        self.check("listenPort" in self.cli.call("cluster", "namesrv-config"), "cluster namesrv-config")
        self.cli.call("cluster", "kv", "put", "CLI_TEST", "a", "1;2")
        self.equal(self.cli.json("cluster", "kv", "list", "CLI_TEST"), {"a": "1;2"}, "cluster kv put and list")
        self.cli.call("cluster", "kv", "delete", "CLI_TEST", "a", "--yes")
        self.cli.call("cluster", "kv", "get", "CLI_TEST", "a", code=FAILED)
        self.cli.call("cluster", "writable", self.broker, "off")
        self.cli.call("cluster", "writable", self.broker, "on")
        copied = self.cli.json("cluster", "copy", self.broker, self.broker)
        names = {row["name"] for row in copied if not row["created"] and not row["problem"]}
        self.check({TOPIC, OTHER, GROUP} <= names, "cluster copy leaves alone what is there", copied)
        self.cli.call("cluster", "producers")
        self.cli.call("cluster", "clean")
        self.cli.call("cluster", "clean", "--yes")
        stats = self.cli.json("topic", "stats", TOPIC)
        self.equal((stats["messages"], len(stats["queues"])), (MESSAGES, QUEUES), "topic stats of a topic")
        rows = {row["topic"]: row["messages"] for row in self.cli.json("topic", "stats")}
        self.equal(rows[TOPIC], MESSAGES, "topic stats of all")
        with e2e.temporary_folder() as folder:
            self.cli.call("man", "--folder", folder)
            pages = {page.name for page in folder.iterdir()}
            self.check({"raftmq.1", "raftmq-topic-create.1"} <= pages, "man writes a page for each command", pages)
            page = (folder / "raftmq-topic-create.1").read_text(encoding="utf-8")
            self.equal(self.cli.call("man", "topic", "create"), page, "man prints one of them")

    def repeats(self):
        """Tests --watch until Ctrl-C."""
        watch = self.cli.start("topic", "list", "--watch", 0.2, "-o", "json", stdout=subprocess.PIPE)
        lists = [{row["topic"] for row in json.loads(watch.stdout.readline())} for _ in range(3)]
        self.check(all(TOPIC in topics for topics in lists), "--watch prints a list in each line", lists)
        watch.send_signal(signal.SIGINT)
        self.equal(watch.wait(COMMAND_TIMEOUT), DONE, "Ctrl-C ends --watch")
        watch.stdout.close()

    def live_view(self):
        """Tests top: once with JSON output, and continuously in a terminal."""
        overview = self.cli.json("top", "--limit", 1000)
        (broker,) = [row for row in overview["brokers"] if row["broker"] == self.broker]
        shown = (broker["leader"], broker["answering"])
        self.equal(shown, (self.address, broker["replicas"]), "top has the leader, and all replicas answer")
        if self.name == "RaftMQ":
            self.check(broker["hasQuorum"] and broker["raftTerm"] > 0, "top has term and quorum", broker)
        self.check(TOPIC in {row["topic"] for row in overview["topics"]}, "top has the topics", overview["topics"])
        lag = {row["group"]: row["lag"] for row in overview["groups"]}
        self.equal(lag[GROUP], self.cli.json("group", "lag", GROUP)["lag"], "top has the lag of groups")
        self.check("BEHIND" in self.cli.call("top"), "top prints tables into a pipe")

        view = Terminal(self.cli, "top", "--watch", 0.2)
        for text in (self.address, TOPIC, GROUP):
            view.await_text(text)
        # Switch to the topics, sort by the next column, move down, and press a key without a function.
        view.press(b"\x1b[Cs\x1b[B\x1b[15~")
        view.await_text("LAST DAY\u2193")
        view.press(b"q")
        self.equal(view.end(), (DONE, True), "q ends top and gives the terminal back")
        self.check(LEAVES in view.shown, "and the screen of the shell")
        for what, leave in (
            ("Ctrl-C", lambda view: view.press(b"\x03")),
            ("SIGTERM", lambda view: view.process.send_signal(signal.SIGTERM)),
        ):
            view = Terminal(self.cli, "top")
            view.await_text(self.address)
            leave(view)
            self.equal(view.end(), (DONE, True), f"and so does {what}")

    def completes(self, *words):
        """Returns the completions that bash offers for the last word."""
        call = ["bash", "-c", COMPLETES, e2e.binary(), "raftmq", *words]
        done = subprocess.run(
            call, env=self.cli.environment, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=True
        )
        if done.stderr:
            raise e2e.Broken(f"completion of {' '.join(words)} disturbs who types: {done.stderr}")
        return set(done.stdout.split())

    def completion(self):
        """Tests the completion of commands and names."""
        self.equal(self.completes("group", "clone"), {"clone-offsets"}, "completion of a command")
        # The completion waits at most 300 ms for the cluster's answer.
        for words, expected in (
            (("topic", "show", "cli_o"), {TOPIC, OTHER}),
            (("group", "lag", "cli_"), {GROUP, CLONE}),
            (("cluster", "status", self.broker[:3]), {self.broker}),
        ):
            what = f"completion of {' '.join(words)}"
            e2e.await_that(what, KNOWN_SOON, lambda words=words, expected=expected: self.completes(*words) == expected)
        away = f"127.0.0.1:{java.free_ports(1)}"
        self.equal(self.completes("topic", "show", "-n", away, "cli_o"), set(), "nothing when nobody answers")

    def contexts(self):
        """Tests context and its subcommands, with a temporary settings folder."""
        with e2e.temporary_folder() as folder:
            cli = CommandLine(self.name_server)
            cli.environment["XDG_CONFIG_HOME"] = str(folder)
            del cli.environment["NAMESRV_ADDR"]
            (saved,) = cli.json("context", "set", "here", "--namesrv", self.name_server)
            self.equal((saved["namesrv"], saved["current"]), (self.name_server, True), "the first context is used")
            self.check(TOPIC in cli.call("topic", "list"), "its name servers are asked")
            cli.call("context", "set", "away", "--namesrv", f"127.0.0.1:{java.free_ports(1)}")
            cli.call("context", "use", "away")
            cli.call("topic", "list", code=FAILED)
            self.check(TOPIC in cli.call("topic", "list", "--context", "here"), "--context wins over the one in use")
            self.check(TOPIC in cli.call("topic", "list", "-n", self.name_server), "and so does --namesrv")
            cli.environment["NAMESRV_ADDR"] = self.name_server
            self.check(TOPIC in cli.call("topic", "list"), "and NAMESRV_ADDR")
            cli.call("context", "remove", "here", "lost", code=FAILED)
            self.equal(len(cli.json("context", "list")), 2, "nothing is removed when one name is wrong")
            cli.call("context", "remove", "here", "away")

    def wrong_input(self):
        """Tests that errors say what to do."""
        for words in (["produce", "cli_lost", "--body", "x"], ["consume", "cli_lost"], ["topic", "stats", "cli_lost"]):
            errors = self.cli.call(*words, code=FAILED)
            self.check("raftmq topic list" in errors, f"{words[0]} of a missing topic", errors)
        errors = self.cli.call("group", "lag", "cli_lost", code=FAILED)
        self.check("raftmq group list" in errors, "lag of a missing group", errors)
        away = f"127.0.0.1:{java.free_ports(1)}"
        errors = self.cli.call("topic", "list", "-n", away, code=FAILED)
        self.check(away in errors and "--namesrv" in errors, "a name server that is away", errors)
        self.cli.call("topic", "list", "-n", "nowhere", code=USAGE)
        self.cli.call("consume", TOPIC, "--from", "yesterday", code=USAGE)
        self.cli.call("group", "reset", GROUP, TOPIC, code=USAGE)
        self.cli.call("topic", "update", TOPIC, code=USAGE)
        # RocketMQ's broker delivers all messages if the expression is invalid.
        if self.name == "RaftMQ":
            errors = self.cli.call("consume", TOPIC, "--sql", "size >", code=FAILED)
            self.check(errors.startswith("raftmq: "), "an expression that is none", errors)

    def deletes(self):
        """Tests the commands that delete."""
        (plan,) = self.cli.json("topic", "delete", TOPIC)
        self.equal((plan["messages"], plan["deleted"]), (MESSAGES, False), "topic delete without --yes tells what is lost")
        self.check(self.has_route(TOPIC), "and deletes nothing")
        self.cli.call("group", "delete", GROUP, "--yes")
        self.cli.call("group", "show", GROUP, code=FAILED)
        self.cli.call("topic", "delete", TOPIC, OTHER, "--yes")
        e2e.await_that("the topic to be gone", KNOWN_SOON, lambda: not self.has_route(TOPIC))
        self.check(True, "group delete and topic delete")


def kill_the_leader(checks, cluster):
    """Kills the leader while lines are sent and followed."""
    topic, group = "cli_failover", "cli_failover_group"
    cli = CommandLine(cluster.name_server())
    cli.call("topic", "create", topic, "--queues", QUEUES)
    e2e.await_that("the route", KNOWN_SOON, lambda: has_route(cluster.name_server(), topic))
    words = ["consume", topic, "--follow", "--group", group, "--output", "json"]
    followed = cluster.folder / "followed.json"
    with open(followed, "w", encoding="utf-8") as out:
        consumer = cli.start(*words, stdin=subprocess.DEVNULL, stdout=out)
    sent_file = cluster.folder / "sent.json"
    with open(sent_file, "w", encoding="utf-8") as out:
        producer = cli.start("produce", topic, "--output", "json", stdin=subprocess.PIPE, stdout=out)

    def feed():
        for number in range(LINES):
            producer.stdin.write(f"{number}\n")
            producer.stdin.flush()
            time.sleep(LINE_PAUSE)
        producer.stdin.close()

    feeder = threading.Thread(target=feed, daemon=True)
    feeder.start()
    leader = cluster.await_leader()
    e2e.await_that("the first messages", COMMAND_TIMEOUT, lambda: len(read_lines(followed)) > LINES // 10)
    cluster.kill(leader)
    feeder.join(COMMAND_TIMEOUT)
    checks.check(producer.wait(COMMAND_TIMEOUT) == DONE, "produce goes on when the leader is killed")
    sent = {(row["queue"], row["offset"]) for row in read_lines(sent_file)}
    checks.check(len(sent) == LINES, "each line is acknowledged", f"{len(sent)} of {LINES}")

    def places():
        return [(row["queue"], row["offset"]) for row in read_lines(followed)]

    e2e.await_that("all messages", COMMAND_TIMEOUT, lambda: sent <= set(places()))
    found = places()
    of_queues = [[offset for queue, offset in found if queue == one] for one in range(QUEUES)]
    in_order = all(offsets == sorted(set(offsets)) for offsets in of_queues)
    checks.check(in_order, "consume prints each message once and in the order of its queue when the leader is killed")
    consumer.send_signal(signal.SIGINT)
    checks.check(consumer.wait(COMMAND_TIMEOUT) == DONE, "Ctrl-C ends it")
    checks.check(cli.json("group", "lag", group)["lag"] == 0, "and what it printed is committed")


def read_lines(path):
    """Parses the complete lines of a file as JSON."""
    whole, _, _ = path.read_text(encoding="utf-8").rpartition("\n")
    return [json.loads(line) for line in whole.splitlines()]


def ours(checks):
    """Tests against three RaftMQ brokers."""
    with e2e.running_cluster() as cluster:
        leader = cluster.await_leader()
        broker, address = cluster.status(leader)["group"], cluster.nodes()[leader]["address"]
        Round(checks, "RaftMQ", cluster.name_server(), broker, address).run()
        replicas = CommandLine(cluster.name_server()).json("cluster", "replicas", broker)
        checks.check(len(replicas["followers"]) == 2, "cluster replicas", replicas)
        bench = ["bench", "produce", "-n", cluster.name_server(), "--topic", "cli_bench", "--seconds", 2]
        bench = Terminal(CommandLine(cluster.name_server()), *bench)
        bench.await_text("##")
        checks.check(bench.end() == (DONE, True), "bench has a bar in a terminal")
        kill_the_leader(checks, cluster)


def mqadmin_commands(checks, folder):
    """Checks that the page names a replacement for each command of RocketMQ's mqadmin."""
    (text,) = java.mqadmin(folder, [])
    found = set(re.findall(r"^ {3}(\w+) ", text, re.MULTILINE))
    _, table = PAGE.read_text(encoding="utf-8").split("| `mqadmin` |", 1)
    rows = [line.split("|")[1] for line in table.splitlines() if line.startswith("| `")]
    told = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    checks.check(found == told, f"the page has all {len(found)} commands of mqadmin", (found ^ told, text[:300]))


def javas(checks):
    """Tests against a RocketMQ broker."""
    java.prepare()
    with e2e.temporary_folder() as folder:
        mqadmin_commands(checks, folder)
        # A broker at port P also listens on P-2 and P+1.
        port = java.free_ports(5)
        servers = [java.NameServer(folder, port, heap="256m")]
        name_server = servers[0].address
        programs = [servers[0].process]
        try:
            words = ["broker", folder / "broker", port + 3, name_server, "enablePropertyFilter=true"]
            programs.append(java.program(folder, "broker", *words))
            address = f"127.0.0.1:{port + 3}"

            def is_known():
                return (java.registered(name_server) or {}).get(("broker-a", 0)) == address

            e2e.await_that("the Java broker to register", java.JVM_TIMEOUT, is_known)
            Round(checks, "RocketMQ", name_server, "broker-a", address).run()
        finally:
            for program in reversed(programs):
                program.stop()


if __name__ == "__main__":
    e2e.main(javas if "--java" in sys.argv[1:] else ours)
