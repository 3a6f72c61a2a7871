#!/usr/bin/env python3
"""tools.py: the commands that need no cluster, or diagnose one.

Three brokers accept messages. `raftmq doctor` must find nothing wrong with them, then report a differing setting and a
peer that is down. The data folder of the stopped broker is verified, listed and exported: every acknowledged message
must be there with its queue offset, and no file may change. One bit of a copy is flipped: it must be found, and
everything else exported. Files like those in RocketMQ's conf folder are converted, and brokers must accept the result.
"""

import contextlib
import json
import pathlib
import resource
import shutil
import signal
import struct
import subprocess

import cluster as e2e
import configured as own
import log_files

TOPIC = "tools"
QUEUES = 4
MESSAGES = 2000
COMMAND_TIMEOUT = 60
# Small segments, so that the log has several files.
SETTINGS = {"mappedFileSizeCommitLog": 1 << 20}
# Findings that depend on the machine, not on the brokers.
OF_THE_MACHINE = {"file system", "disk writes"}

MASTER = """brokerClusterName=DefaultCluster
brokerName=broker-a
brokerId=0
deleteWhen=04
fileReservedTime=48
brokerRole=SYNC_MASTER
flushDiskType=ASYNC_FLUSH
"""
# Name, text, exit code of the conversion, and words that its output must contain.
SAMPLES = [
    ("2m-2s-sync/broker-a.properties", MASTER, 0, []),
    (
        "2m-2s-sync/broker-a-s.properties",
        MASTER.replace("brokerId=0", "brokerId=1").replace("SYNC_MASTER", "SLAVE"),
        0,
        ["brokerId, deleteWhen, fileReservedTime, brokerRole, flushDiskType"],
    ),
    (
        "2m-noslave/broker-trace.properties",
        MASTER.replace("SYNC_MASTER", "ASYNC_MASTER") + "autoTraceBrokerEnable=true",
        0,
        ["changed  autoTraceBrokerEnable"],
    ),
    (
        "dledger/broker-n0.conf",
        "# the first of three\nbrokerClusterName = RaftCluster\nbrokerName=RaftNode00\nlistenPort=30911\n"
        "namesrvAddr=127.0.0.1:9876\nstorePathRootDir=/tmp/rmqstore/node00\nenableDLegerCommitLog=true\n"
        "dLegerGroup=RaftNode00\ndLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913\n"
        "## must be unique\ndLegerSelfId=n0\nsendMessageThreadPoolNums=16\n",
        0,
        ["ignored  sendMessageThreadPoolNums", "changed  flushDiskType"],
    ),
    (
        "guide/broker.conf",
        MASTER + "mapedFileSizeCommitLog=1024000\nenableControllerMode=true\n",
        1,
        ["changed  mapedFileSizeCommitLog", "refused  enableControllerMode"],
    ),
]


def run(checks):
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with own.running_brokers(SETTINGS, one_name_server) as group:
        convert(checks, group.folder)
        acks = send(group)
        doctor(checks, group)
        stopped = follower_of(group)
        code, _, errors = raftmq("log", "verify", store(group, stopped))
        checks.check(code == 1 and "a broker uses" in errors, "the log of a running broker is left alone", errors)
        group.end([stopped], signal.SIGTERM)
        peer_is_down(checks, group, stopped)
        whole_log(checks, store(group, stopped), acks)
        damaged_log(checks, group.folder, store(group, stopped), acks)


@contextlib.contextmanager
def one_name_server(group):
    """Makes all brokers register with the name server inside the first one."""
    first, *_ = group.all_nodes.values()
    group.settings = {**group.settings, "namesrvAddr": f"127.0.0.1:{first['nameServerPort']}"}
    yield


def follower_of(group):
    """Returns a follower other than the node with the name server."""
    _, *others = group.all_nodes
    leader = group.await_leader()
    return next(name for name in others if name != leader)


def raftmq(*arguments, text=True):
    """Runs a command; returns its exit code, output and errors."""
    command = [e2e.binary(), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=text, timeout=COMMAND_TIMEOUT, check=False)
    return done.returncode, done.stdout, done.stderr


def store(group, name):
    """Returns the storePathRootDir of a node."""
    return pathlib.Path(group.all_nodes[name]["dataDir"]) / "store"


def send(group):
    """Sends messages, waits until all nodes have them, and returns those acknowledged."""
    load = e2e.Load(group, TOPIC, rate=4000, connections=8, in_flight=8, queues=QUEUES, size=1024)
    with e2e.loads(load):
        e2e.await_that("messages", e2e.CATCH_UP_TIMEOUT, lambda: load.acknowledged() >= MESSAGES)
        load.finish()
    group.await_all_equal()
    return set(load.acks())


# --- doctor


def examine(group, name):
    """Runs `raftmq doctor`; returns the exit code and the findings that are not ok, by check."""
    code, output, errors = raftmq("doctor", "-c", group.folder / f"{name}.conf", "--output", "json")
    try:
        findings = json.loads(output)
    except ValueError as error:
        raise e2e.Broken(f"raftmq doctor: {output}{errors}") from error
    # The folders of tests are temporary, which the doctor rightly warns of.
    others = [one for one in findings if "is in a temporary directory" not in one["finding"]]
    bad = {one["check"]: one for one in others if one["level"] != "ok" and one["check"] not in OF_THE_MACHINE}
    return code, bad, findings


def doctor(checks, group):
    """Checks that healthy brokers have no findings, and that a differing setting is found."""
    for name in group.all_nodes:
        # Name servers learn of a broker shortly after it is ready.
        seen = lambda: "the clocks of 3 members agree" in json.dumps(examine(group, name)[2])
        e2e.await_that("the name server to know all brokers", e2e.CATCH_UP_TIMEOUT, seen)
        _, bad, findings = examine(group, name)
        checks.check(not bad, f"the doctor finds nothing wrong with {name}", bad)
        looked_at = {one["check"] for one in findings}
        expected = {"broker", "open files", "memory", "disk space", "peer", "name server", "clock", "configuration"}
        checks.check(expected <= looked_at, f"it has looked at everything of {name}", expected - looked_at)
    follower = follower_of(group)
    group.end([follower], signal.SIGTERM)
    as_before = group.settings
    group.settings = {**as_before, "fileReservedTime": 48}
    group.restart(follower)
    group.await_ready()

    def is_told():
        told = examine(group, follower)[1].get("configuration", {})
        return "fileReservedTime" in told.get("finding", "")

    e2e.await_that("the doctor to tell of the key", e2e.CATCH_UP_TIMEOUT, is_told)
    checks.check(True, "a key that differs is told")
    group.end([follower], signal.SIGTERM)
    group.settings = as_before
    group.restart(follower)
    group.await_ready()


def peer_is_down(checks, group, stopped):
    """Checks that the others report the missing peer, and that its own file is checked before it starts."""
    leader = group.await_leader([stopped])
    code, bad, _ = examine(group, leader)
    found = code == 1 and bad.get("peer", {}).get("level") == "problem"
    checks.check(found, "a peer that is down is a problem", (code, bad))
    code, bad, findings = examine(group, stopped)
    free = [one for one in findings if one["check"] == "port" and one["level"] == "ok"]
    checks.check(not bad and len(free) >= 3, "a stopped broker has nothing against its start", (code, bad, free))


# --- log


def fingerprint(folder):
    """Returns the contents of all files."""
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    return {str(path): hash(path.read_bytes()) for path in files}


def exported(folder):
    """Exports the topic; returns the exit code and the messages as (key, queue id, queue offset)."""
    code, output, errors = raftmq("log", "export", folder, "--topic", TOPIC)
    messages = [json.loads(line) for line in output.split("\n") if line]
    return code, {(one["msgId"], one["queueId"], one["queueOffset"]) for one in messages}, errors


def whole_log(checks, folder, acks):
    """Tests verify, dump and export with an intact log."""
    before = fingerprint(folder)
    code, output, errors = raftmq("log", "verify", folder)
    print("  " + output.strip().replace("\n", "\n  "))
    checks.check(code == 0 and "whole" in output, "a whole log is verified", (code, output, errors))
    code, output, _ = raftmq("log", "dump", folder / "commitlog", "--limit", 5, "--topic", TOPIC, "--output", "json")
    entries = [json.loads(line) for line in output.split("\n") if line]
    topics = {message["topic"] for entry in entries for message in entry["messages"]}
    checks.check(code == 0 and len(entries) == 5 and topics == {TOPIC}, "entries are listed", entries)
    code, found, errors = exported(folder)
    missing = acks - found
    checks.check(
        code == 0 and not missing,
        f"all {len(acks)} acknowledged messages are exported with their queue offsets",
        (code, len(missing), sorted(missing)[:3], errors),
    )
    code, records, _ = raftmq("log", "export", folder, "--topic", TOPIC, "--output", "rocketmq", text=False)
    offsets = queue_offsets(records)
    same = sorted(offsets) == sorted((queue, offset) for _, queue, offset in found)
    checks.check(code == 0 and same, "the stored records have the same places", (code, len(offsets), len(found)))
    checks.check(fingerprint(folder) == before, "nothing was changed")


def queue_offsets(records):
    """Returns (queue id, queue offset) of records in RocketMQ's format."""
    places, at = [], 0
    while at < len(records):
        size, _, _, queue_id, _, queue_offset = struct.unpack_from(">IIIiiq", records, at)
        places.append((queue_id, queue_offset))
        at += size
    return places


def damaged_log(checks, folder, whole, acks):
    """Flips one bit in the middle of a copy of the log."""
    copy = folder / "copy"
    shutil.copytree(whole, copy / "store")
    log = log_files.Log(copy)
    entries = log.entries()
    with_messages = [entry for entry in entries if TOPIC.encode() in entry[2] and len(entry[2]) > 1000]
    base, address, content = with_messages[len(with_messages) // 2]
    log.flip(base, address + len(content) - 1)
    code, output, errors = raftmq("log", "verify", copy / "store")
    print("  " + output.strip().replace("\n", "\n  "))
    told = f"damaged: physical offset {address} to {address + len(content)}" in output and "what to do" in output
    checks.check(code == 1 and told, "a bit that was turned over is found", (code, output, errors))
    code, found, _ = exported(copy / "store")
    kept = {key for key, _, _ in found}
    lost = [ack for ack in acks if ack[0] not in kept]
    in_entry = [ack for ack in lost if ack[0].encode() in content]
    checks.check(
        code == 1 and lost and lost == in_entry,
        "all messages outside of the damage are exported",
        (code, len(lost), len(in_entry)),
    )
    acked = {ack[0]: ack for ack in acks}
    known = {one for one in found if one[2] is not None}
    wrong = [one for one in known if acked.get(one[0], one) != one]
    checks.check(known and not wrong, "no queue offset is guessed", (len(known), wrong[:3]))


# --- config


def convert(checks, folder):
    """Checks that the conversion of each sample prints the expected words, and that a broker accepts the result unless
    it is refused."""
    for name, text, expected, words in SAMPLES:
        old = folder / "conf" / name
        old.parent.mkdir(parents=True, exist_ok=True)
        old.write_text(text)
        code, output, told = raftmq("config", "convert", old)
        has_words = all(word in told for word in words)
        checks.check(code == expected and has_words, f"{name} is converted with words", (code, told))
        new = old.with_suffix(".new")
        new.write_text(output)
        code, _, errors = raftmq("broker", "-c", new, "-p")
        quiet = "WARN" not in errors
        checks.check(code == expected and (quiet or expected), f"a broker answers {name} the same", (code, errors))


if __name__ == "__main__":
    e2e.main(run)
