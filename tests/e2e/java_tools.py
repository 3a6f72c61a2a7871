#!/usr/bin/env python3
"""java_tools.py [--verbose]: runs RocketMQ's tools against a Java broker and against RaftMQ.

The requests of RocketMQ's dashboard and exporter are sent to both through the library that they use, and the answers
must be equal. Then every subcommand of `mqadmin` 5.5.0 runs against both. A command that works with a Java broker must
work with RaftMQ, unless `broker/docs/internals/compatibility.md` lists it with a reason. Prints a table of all commands;
`--verbose` also prints the lines that differ.
"""

import argparse
import concurrent.futures
import json
import pathlib
import re

import cluster as e2e
import java
import java_differential as differential
from java_requests import BROKER, NAMESRV

PAGE = e2e.REPOSITORY / "broker/docs/internals/compatibility.md"

# Timeout for all commands of one side together. Unit: seconds.
SHELL_TIMEOUT = 900

# Prefix of the topics and groups that this script creates; other names in lists belong to the broker.
OWN = "tools_"

# Arguments of each subcommand. The clients of `AdminCalls` are connected while the commands run.
COMMANDS = {
    "updateTopic": "-c DefaultCluster -t tools_made -r 4 -w 4",
    "updateTopicList": "-b {broker} -f {folder}/topics.json",
    "updateTopicPerm": "-b {broker} -t tools_made -p 4",
    "updateSubGroup": "-c DefaultCluster -g tools_made_group",
    "updateSubGroupList": "-b {broker} -f {folder}/groups.json",
    "setConsumeMode": "-b {broker} -t tools_made -g tools_made_group -m POP -q 0",
    "updateBrokerConfig": "-b {broker} -k maxMessageSize -v 4194304",
    "getBrokerConfig": "-b {broker}",
    "topicRoute": "-t tools_topic",
    "topicStatus": "-t tools_topic",
    "topicClusterList": "-t tools_topic",
    "topicList": "",
    "clusterList": "",
    "brokerStatus": "-b {broker}",
    "brokerConsumeStats": "-b {broker} -l 0",
    "queryMsgById": "-t tools_topic -i {id}",
    "queryMsgByKey": "-t tools_topic -k key0",
    "queryMsgByUniqueKey": "-t tools_topic -i {key}",
    "queryMsgByOffset": "-t tools_topic -b broker-a -i 0 -o 0",
    "queryMsgTraceById": "-i {key}",
    "printMsg": "-t tools_topic",
    "printMsgByQueue": "-t tools_topic -a broker-a -i 0 -p true",
    "queryCq": "-t tools_topic -q 0 -i 0 -c 10 -b {broker}",
    "producerConnection": "-g tools_producer -t tools_topic",
    "producer": "-b {broker}",
    "consumerConnection": "-g tools_group",
    "consumerProgress": "-g tools_group",
    "consumerStatus": "-g tools_group",
    "getConsumerConfig": "-g tools_group",
    "cloneGroupOffset": "-s tools_group -d tools_made_group -t tools_topic",
    "resetOffsetByTime": "-g tools_group -t tools_topic -s now",
    "skipAccumulatedMessage": "-g tools_group -t tools_topic",
    "statsAll": "-t tools_topic",
    "allocateMQ": "-t tools_topic -i 127.0.0.1,127.0.0.2",
    "sendMessage": "-t tools_topic -p hello",
    "consumeMessage": "-t tools_topic -b broker-a -i 0 -o 0 -c 1",
    "checkMsgSendRT": "-t tools_topic -a 2 -s 10",
    "sendMsgStatus": "-b broker-a -s 10 -c 2",
    "updateKvConfig": "-s TOOLS -k a -v b",
    "deleteKvConfig": "-s TOOLS -k a",
    "updateOrderConf": "-t tools_topic -m put -v broker-a:4",
    "wipeWritePerm": "-b broker-a",
    "addWritePerm": "-b broker-a",
    "getNamesrvConfig": "",
    "updateNamesrvConfig": "-k waitSecondsForService -v 45",
    "cleanExpiredCQ": "-b {broker}",
    "cleanUnusedTopic": "-b {broker}",
    "deleteExpiredCommitLog": "-b {broker}",
    "exportMetadata": "-c DefaultCluster -f {folder}/metadata",
    "exportConfigs": "-c DefaultCluster -f {folder}/configs",
    "exportMetrics": "-c DefaultCluster -f {folder}/metrics",
    "exportMetadataInRocksDB": "-p {folder}/none -t topics",
    "exportPopRecord": "-b {broker}",
    "haStatus": "-b {broker}",
    "resetMasterFlushOffset": "-b {broker} -o 0",
    "updateStaticTopic": "-t tools_static -qn 2 -c DefaultCluster",
    "remappingStaticTopic": "-t tools_static -c DefaultCluster",
    "addBroker": "-c {broker} -b none",
    "removeBroker": "-c {broker} -b DefaultCluster:broker-a:0",
    "getSyncStateSet": "-a {broker} -b broker-a",
    "getBrokerEpoch": "-b broker-a",
    "getControllerMetaData": "-a {broker}",
    "getControllerConfig": "-a {broker}",
    "updateControllerConfig": "-a {broker} -k a -v b",
    "electMaster": "-a {broker} -b 1 -bn broker-a -c DefaultCluster",
    "cleanBrokerMetadata": "-a {broker} -bn broker-a -c DefaultCluster",
    "dumpCompactionLog": "-f {folder}/none",
    "getColdDataFlowCtrInfo": "-b {broker}",
    "updateColdDataFlowCtrGroupConfig": "-b {broker} -g tools_group -v 1000",
    "removeColdDataFlowCtrGroupConfig": "-b {broker} -g tools_group",
    "setCommitLogReadAheadMode": "-b {broker} -m 0",
    "switchTimerEngine": "-b {broker} -e F",
    "checkRocksdbCqWriteProgress": "-c DefaultCluster -t tools_topic",
    "rocksDBConfigToJson": "-b {broker} -t topics",
    "createUser": "-b {broker} -u tools -p secret",
    "updateUser": "-b {broker} -u tools -p other",
    "getUser": "-b {broker} -u tools",
    "listUser": "-b {broker}",
    "copyUser": "-f {broker} -t {broker}",
    "createAcl": "-b {broker} -s User:tools -r Topic:tools_topic -a Pub -d Allow",
    "updateAcl": "-b {broker} -s User:tools -r Topic:tools_topic -a Sub -d Allow",
    "getAcl": "-b {broker} -s User:tools",
    "listAcl": "-b {broker}",
    "copyAcl": "-f {broker} -t {broker}",
    "deleteAcl": "-b {broker} -s User:tools",
    "deleteUser": "-b {broker} -u tools",
    "getBrokerLiteInfo": "-b {broker}",
    "getParentTopicInfo": "-p tools_topic",
    "getLiteTopicInfo": "-p tools_topic -l one",
    "getLiteClientInfo": "-p tools_topic -g tools_group -c {client}",
    "getLiteGroupInfo": "-p tools_topic -g tools_group",
    "triggerLiteDispatch": "-p tools_topic -g tools_group",
    "deleteSubGroup": "-c DefaultCluster -g tools_made_group",
    "deleteTopic": "-c DefaultCluster -t tools_made",
}
LEFT_OUT = {
    "clusterRT": "it sends until it is stopped",
    "startMonitoring": "it watches until it is stopped",
}
LISTED = re.compile(r"^   (\w+) ", re.MULTILINE)

# Calls whose answers contain numbers that differ between any two runs.
FORM_ONLY = ("fetchBrokerRuntimeStats", "getConsumerRunningInfo", "viewBrokerStatsData", "consumeMessageDirectly")
# Rates, and how far a client has pulled ahead.
FLEETING = {"consumeTps", "pullOffset"}
# Calls that return lists of all topics or groups, and the path to the list.
LISTS = {
    "fetchAllTopicList": "topicList",
    "getAllTopicConfig": "topicConfigTable",
    "getAllSubscriptionGroup": "subscriptionGroupTable",
}
# Intended differences: (call, difference, reason), the first two as regular expressions.
EXPECTED = [
    ("fetchBrokerRuntimeStats", r'.*: Java "absent".*', "RaftMQ says more"),
    (
        "fetchBrokerRuntimeStats",
        r"\S*(commitLogDiskRatio_\S+|putLatency999|putMessageDistributeTime): .*",
        "the ratio is told once, and `/metrics` has all latencies",
    ),
    ("fetchBrokerRuntimeStats", r'\S*Tps: Java "[N ]*", ours "N N N"', "RocketMQ leaves out an average that it does not have yet"),
    ("(getUser|listUser|listAcl).*", ".*", "this Java broker has no store of users; see `java_users.py`"),
]


# --- the dashboard and the exporter


class Calls:
    """`AdminCalls` running against one side; its clients stay connected until the end."""

    def __init__(self, folder, side):
        self.side = side
        addresses = side.addresses[NAMESRV], side.addresses[BROKER]
        folder = folder / f"calls-{side.name}"
        folder.mkdir()
        self.program = java.program(folder, "admin-calls", "admin-calls", *addresses)

    def ready(self):
        """Returns the values that it prints when all its calls are done, or None before that."""
        found = re.search(r"^READY (\S+) (\S+) (\S+)$", self.program.text(), re.MULTILINE)
        if not found:
            self.program.must_run()
            return None
        client, message_id, key = found.groups()
        return {"client": client, "id": message_id, "key": key, "broker": self.side.addresses[BROKER]}

    def answers(self):
        """Returns (call, answer) in order."""
        return re.findall(r"^CALL ([^\t\n]*)\t(.*)$", self.program.text(), re.MULTILINE)


def without(value, names):
    """Returns a JSON value without these fields."""
    if isinstance(value, dict):
        return {name: without(inner, names) for name, inner in value.items() if name not in names}
    return [without(inner, names) for inner in value] if isinstance(value, list) else value


# How Java prints objects without a `toString`, and unique keys of messages.
OBJECT = re.compile(r"@[0-9a-f]{4,8}\b|(?<=Lambda)\$\d+/0x[0-9a-f]+")
UNIQUE_KEY = re.compile(r"\b[0-9A-F]{32,}\b")


def comparable(call, answer):
    """Returns an answer without the parts that differ between any two runs."""
    if answer.startswith("!"):
        return answer
    answer = OBJECT.sub("", answer)
    value, name = differential.parse(answer), call.split()[0]
    if name in LISTS and isinstance(value, dict):
        listed = value.get(LISTS[name]) or {}
        own = [one for one in listed if one.startswith(OWN)]
        value = {one: listed[one] for one in own} if isinstance(listed, dict) else own
    value = differential.normal(without(value, FLEETING))
    return differential.form(value) if name in FORM_ONLY else value


def compare_calls(checks, theirs, ours):
    """Compares the answers to each call."""
    pairs = list(zip(theirs.answers(), ours.answers()))
    their_calls, our_calls = ([UNIQUE_KEY.sub("KEY", call) for call, _ in side.answers()] for side in (theirs, ours))
    same = bool(pairs) and their_calls == our_calls
    checks.check(same, f"{len(pairs)} calls of the dashboard and the exporter", (their_calls, our_calls))
    for (call, their_answer), (_, our_answer) in pairs:
        found = differential.differences(comparable(call, their_answer), comparable(call, our_answer), call.split()[0])
        unexplained = [one for one in found if not reason(call, one)]
        checks.check(not unexplained, f"admin library: {call}", "\n  ".join(unexplained))


def reason(call, difference):
    """Returns the reason for an intended difference, or None."""
    for call_pattern, difference_pattern, why in EXPECTED:
        if re.fullmatch(call_pattern, call) and re.fullmatch(difference_pattern, difference, re.DOTALL):
            return why
    return None


# --- mqadmin


def refused():
    """Returns the subcommands that the compatibility page lists as refused, with their reasons."""
    # The first mapping of a static topic succeeds, so its request is not among the refused ones.
    reasons = {"remappingStaticTopic": "queues cannot move between broker names"}
    for row in re.findall(r"^\| [\d, -]+ \|(.*)\|(.*)\|$", PAGE.read_text(encoding="utf-8"), re.MULTILINE):
        names, why = row
        reasons.update({name: why.strip() for name in re.findall(r"`(\w+)`", names)})
    return reasons


def outcome(text):
    """Summarises how a command ended in one or two words."""
    code = re.search(r"\bCODE: (\d+)", text)
    if code:
        return f"code {code[1]}"
    if "usage: mqadmin" in text:
        return "wrong arguments"
    if re.search(r"^\s*at org\.apache|\berror\b", text, re.MULTILINE):
        return "fails"
    return "works"


def run_all(folder, side, places, names):
    """Runs all subcommands against one side and returns their outputs, preceded by the list of subcommands."""
    folder = folder / f"mqadmin-{side.name}"
    folder.mkdir()
    topic = {"topicName": "tools_listed", "readQueueNums": 4, "writeQueueNums": 4, "perm": 6}
    (folder / "topics.json").write_text(json.dumps([topic]), encoding="utf-8")
    (folder / "groups.json").write_text(json.dumps([{"groupName": "tools_listed_group"}]), encoding="utf-8")
    places = {**places, "folder": folder}
    namesrv = ["-n", side.addresses[NAMESRV]]
    commands = [[name, *COMMANDS[name].format(**places).split(), *namesrv] for name in names]
    return java.mqadmin(folder, [], *commands, timeout=SHELL_TIMEOUT)


def lines_of(text):
    """Returns the lines of an output without numbers, times and addresses; sorted, because the tools print sets."""
    shown = differential.form(differential.plain(text))
    return sorted({" ".join(line.split()) for line in shown.splitlines() if line.strip()})


def compare_commands(checks, outputs, verbose):
    """Compares the outputs of all subcommands and prints the table."""
    (listing, *theirs), (_, *ours) = outputs
    listed, reasons = set(LISTED.findall(listing)), refused()
    unknown = listed - COMMANDS.keys() - LEFT_OUT.keys()
    checks.check(listed and not unknown, f"all {len(listed)} sub-commands of mqadmin are tried", unknown or listing)
    gone = reasons.keys() - listed
    checks.check(not gone, f"{PAGE.name} names sub-commands that mqadmin has", gone)
    rows = []
    for name, their_text, our_text in zip(COMMANDS, theirs, ours):
        if name not in listed:
            continue
        there, here = outcome(their_text), outcome(our_text)
        is_excused = there != "works" or name in reasons
        good = here == "works" or there == here or is_excused
        checks.check(good and "wrong arguments" not in (there, here), f"mqadmin {name}: {there}, {here}", our_text[-1500:])
        same = lines_of(their_text) == lines_of(our_text)
        note = reasons.get(name, "") if here != "works" else "" if same else "other words or values"
        rows.append(f"| `{name}` | {there} | {here} | {note} |")
        if verbose and not same:
            differing = set(lines_of(their_text)) ^ set(lines_of(our_text))
            print(f"  {name}:", *sorted(differing), sep="\n    ")
    print("\n| `mqadmin` | RocketMQ 5.5.0 | RaftMQ | |\n|---|---|---|---|", *rows, sep="\n")
    for name in sorted(LEFT_OUT.keys() & listed):
        print(f"left out: {name}, {LEFT_OUT[name]}")


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--verbose", action="store_true", help="print the lines that differ")
    arguments = parser.parse_args()
    with e2e.temporary_folder() as folder:
        folder = pathlib.Path(folder)
        servers, programs = differential.Servers(folder), []
        try:
            sides = servers.start()
            programs = [Calls(folder, side) for side in sides]
            patience = java.JVM_TIMEOUT
            places = [e2e.await_that(f"the calls at {one.side.name}", patience, one.ready) for one in programs]
            compare_calls(checks, *programs)
            with concurrent.futures.ThreadPoolExecutor() as pool:
                outputs = list(pool.map(lambda side, found: run_all(folder, side, found, COMMANDS), sides, places))
            compare_commands(checks, outputs, arguments.verbose)
        finally:
            for one in programs:
                one.program.stop()
            servers.stop()


if __name__ == "__main__":
    e2e.main(run)
