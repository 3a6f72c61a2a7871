#!/usr/bin/env python3
"""documents.py: runs the commands of those documents that no other script covers, word for word.

README.md: a message is sent and read, the leader is killed and comes back. broker/docs/command-line.md: its
examples. broker/docs/migration-by-draining.md: topics, groups and producers move to another broker name.
tests/tidy/commands.rs lists which script runs the commands of which section.
"""

import json
import os
import signal

import cluster as e2e
import configured as own
import pages
import remoting

README, COMMAND_LINE = "README.md", "broker/docs/command-line.md"
MIGRATION = "broker/docs/migration-by-draining.md"
OLD, NEW = "broker-a", "broker-r"
PERMISSION_READ = 4

# The configuration file of one of the three brokers of the old cluster.
OLD_FILE = """brokerClusterName=DefaultCluster
brokerName=broker-a
listenPort=10911
namesrvAddr=10.0.0.1:9876;10.0.0.2:9876
storePathRootDir=/data/rocketmq
enableDLegerCommitLog=true
dLegerGroup=broker-a
dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40911;n2-10.0.0.3:40911
dLegerSelfId=n0
"""


def run(checks):
    try_it(checks)
    command_line(checks)
    migration(checks)


def lasting(commands):
    """Returns the commands without the one that starts the cluster, which would not return."""
    return [command for command in commands if command != "cargo run --release -- local"]


def home(act):
    """Runs `act` with a cluster in a temporary home folder."""
    with e2e.temporary_folder() as folder:
        cluster = pages.Home(folder)
        try:
            cluster.start()
            act(cluster)
        finally:
            cluster.stop()


def try_it(checks):
    """Runs the commands of README.md that use a local cluster."""

    def act(cluster):
        outputs = {}
        text = pages.section(README, "## Try it") + pages.section(README, "## Look around")
        for command in lasting(pages.commands(text)):
            leader = cluster.await_leader()
            if command == "kill -9 PID":
                os.kill(cluster.nodes()[leader]["pid"], signal.SIGKILL)
                cluster.await_gone([leader])
                killed = leader
                continue
            if "NODE" in command:
                command = command.replace("NODE", killed)
            outputs[command.split(" ")[1]] = cluster.must(command)
        checks.check(outputs["consume"] == "hello\n", "README: the message that was sent is read", outputs)
        cluster.await_caught_up(killed)
        checks.check(cluster.must("raftmq consume Orders") == "hello\n", "README: and is there after kill -9 of the leader")

    home(act)


def command_line(checks):
    """Runs the examples of broker/docs/command-line.md."""

    def act(cluster):
        examples, contexts = [
            pages.commands(text)
            for text in (pages.read(COMMAND_LINE).split("\n## ")[0], pages.section(COMMAND_LINE, "## Contexts"))
        ]
        outputs = [cluster.must(command) for command in examples]
        checks.check(
            any('{"id": 1}' in output for output in outputs) and "Orders" in outputs[0] and outputs[-1].startswith("healthy"),
            f"the {len(examples)} first examples of the command line",
            outputs,
        )
        outputs = [cluster.must(command) for command in contexts]
        checks.check("Orders" in outputs[-1], "the examples of contexts", outputs)

    home(act)


def migration(checks):
    """Follows broker/docs/migration-by-draining.md between two broker names of one broker each."""
    with e2e.temporary_folder() as folder:
        old, new = (folder / name for name in (OLD, NEW))
        for place in (old, new):
            place.mkdir()
        brokers = [own.Brokers(old, {"brokerName": OLD, "dLegerGroup": OLD}, 1)]
        brokers.append(own.Brokers(new, {"brokerName": NEW, "dLegerGroup": NEW}, 1))
        name_server = f"127.0.0.1:{brokers[0].all_nodes['n1']['nameServerPort']}"
        for group in brokers:
            group.settings["namesrvAddr"] = name_server
        try:
            for group in brokers:
                group.start()
            move(checks, folder, brokers, name_server)
        finally:
            for group in brokers:
                group.stop()


def move(checks, folder, brokers, name_server):
    """Runs the commands of the page from first to last."""
    shell = pages.Shell(folder)
    shell.environment["RAFTMQ_NAMESRV"] = name_server
    for number in range(3):
        file = OLD_FILE.replace("dLegerSelfId=n0", f"dLegerSelfId=n{number}")
        (folder / f"broker-n{number}.conf").write_text(file, encoding="utf-8")
    shell.must(f"raftmq topic create Orders --queues 3 --type normal --broker {OLD}")
    shell.must(f"raftmq group create billing --retries 5 --broker {OLD}")
    for command in pages.commands(pages.read(MIGRATION)):
        if command.startswith("export "):
            checks.check("RAFTMQ_NAMESRV=" in command, "migration: the name servers are set once", command)
            continue
        output = shell.must(command)
        if command.startswith("raftmq config convert"):
            files = sorted(path.name for path in (folder / "new").iterdir())
            checks.check(files == [f"broker-n{number}.conf" for number in range(3)], "migration: files are converted", files)
        elif command.startswith("raftmq cluster copy"):
            copied(checks, shell, output)
        else:
            checks.check("writable" in command, "migration: every command of the page is known here", command)
    moved(checks, shell, brokers)


def copied(checks, shell, output):
    """Checks that the new broker has the same topics and groups as the old one."""

    def on_both():
        """Returns the configuration of the topic at both brokers, once name servers know the new one."""
        topic = json.loads(shell.must("raftmq topic show Orders -o json"))
        on = {row["broker"]: {**row, "broker": None, "leader": None} for row in topic["brokers"]}
        return on if len(on) == 2 else None

    on = e2e.await_that("the topic on both brokers", pages.KNOWN_SOON, on_both)
    checks.check(on[OLD] == on[NEW], "migration: a topic is copied with its type", on)
    groups = {row["group"]: row for row in json.loads(shell.must("raftmq group list -o json"))}
    checks.check(groups["billing"]["brokers"] == [OLD, NEW], "migration: and so is a group", (groups, output))
    again = json.loads(shell.must(f"raftmq cluster copy {OLD} {NEW} -o json"))
    checks.check(not any(row["created"] for row in again), "migration: a second copy changes nothing", again)


def moved(checks, shell, brokers):
    """Checks that producers send to the new broker and consumers still read from the old one."""

    def sent():
        rows = shell.must("raftmq produce Orders --body x --count 6 -o json").splitlines()
        return {json.loads(row)["broker"] for row in rows} == {NEW}

    e2e.await_that("producers to leave the old broker", pages.KNOWN_SOON, sent)
    route = json.loads(
        remoting.ask(
            f"127.0.0.1:{brokers[0].all_nodes['n1']['nameServerPort']}",
            remoting.GET_ROUTE,
            {"topic": "Orders", "acceptStandardJsonOnly": "true"},
        )[1]
    )
    permissions = {queues["brokerName"]: queues["perm"] for queues in route["queueDatas"]}
    checks.check(permissions[OLD] == PERMISSION_READ, "migration: producers move, consumers do not", permissions)


if __name__ == "__main__":
    e2e.main(run)
