#!/usr/bin/env python3
"""java_differential.py [--only PART] [--verbose]: sends the same requests to a Java server and to RaftMQ.

Every request of `java_requests.py` is sent as a stock client sends it, and again with each header field missing, empty,
a word or negative, and with each field of the JSON body of another type. The answers, and the effects that later
requests show, must be equal except for what differs between any two runs: times, ids, addresses. Intended differences
are listed in EXPECTED with their reasons.
"""

import argparse
import collections
import concurrent.futures
import dataclasses
import json
import pathlib
import re
import struct
import time

import cluster as e2e
import java
import java_kinds
import java_pops
import java_requests
import java_sql92
import remoting
from java_requests import NAMESRV

# Longer than a RaftMQ broker holds a request. Unit: seconds.
ANSWER_TIMEOUT = 6

# How long follow-up requests are repeated while their answers differ, and the pause between them. Unit: seconds.
SETTLE = 2.5
SENDS = (10, 310)
POLL = 0.03

# Intended differences: (case, variant, difference, reason), the first three as regular expressions. A variant passes
# when each of its differences is listed.
EXPECTED = [
    (".*", ".*", r"answer\.0\.code: Java 1, ours (0|20)", "Java fails with an exception where we go on"),
    (".*", ".*", r"answer\.0\.code: Java 1, ours (13|17|22|29)", "Java fails with an exception where we name the cause"),
    (".*", ".*", r'answer\.0\.code: Java "absent".*', "Java gives no answer"),
    (
        "send.*",
        ".*",
        r"answer\.0\.fields\.(MSG_REGION|TRACE_ON|msgId|queueId|queueOffset|transactionId): Java .*, ours \"absent\"",
        "clients read these fields from successes only",
    ),
    ("send.*", "(queueId|e) -1", ".*", "any queue will do, and Java takes a random one"),
    (
        "send to a topic.*",
        "([efh] missing|d -1)",
        ".*",
        "Java makes the topic, or one without queues, and then fails",
    ),
    (
        "pop.*",
        ".*",
        r'answer\.0\.fields\.(hasMsg|invisibleTime|msgOffsetInfo|orderCountInfo|pollingFull|pollingNum|popTime|restNum|reviveQid|startOffsetInfo): Java .*, ours ("absent"|"0")',
        "clients read these fields from successes only, and every number of a check point queue will do",
    ),
    ("pop change.*", ".*", r"answer\.0\.code: Java 0, ours 208", "a message that is not popped gets no more time"),
    ("pop change.*", ".*", r'answer\.0\.fields\.restNum: Java "absent".*', "clients do not read it"),
    ("pop", "bornTime -1", ".*", "the clock of a client does not matter"),
    ("pop.*", ".* (missing|empty|a word)", r"answer\.0\.code: Java 0, ours 1", "an acknowledgement names its message"),
    ("pop polling info", "consumerGroup empty", ".*", "nobody waits there"),
    ("pop ack batch", "body a list", ".*", "both refuse it"),
    ("pop( peek)?", "maxMsgNums -1", ".*", "Java fails with an exception where there is nothing to give"),
    ("pop mode", "(mode|consumerGroup) .*", r"answer\.0\.code: Java [01], ours (26|29)", "a mode is PULL or POP, of a group"),
    ("pop assignment", "clientId .*", r'.*Java \[\], ours "absent"', "who is not known yet keeps its queues"),
    ("pop assignment", "strategyName .*", ".*", "a strategy is AVG or AVG_BY_CIRCLE"),
    ("send a batch", "m .*", ".*", "Java stores a batch without its flag as one message"),
    ("send a reply.*", ".*", r"answer\.0\.code: Java 29, ours 1", "both refuse it"),
    (
        "(pull with )?SQL92.*",
        ".*",
        r"answer\.0\.code: Java (0|20), ours 23",
        "Java hands out everything when an expression is wrong, or ignores what follows a good one",
    ),
    ("pull with SQL92", "subVersion missing", ".*", "Java fails with an exception where we go on"),
    ("(update offset|create topic)", ".* -1", r"answer\.0\.code: Java 0, ours 29", "a negative number makes no sense"),
    (
        "(lock|unlock)",
        r"(consumerGroup|clientId|mqSet|body).*",
        ".*",
        "no lock for a nameless group or client; a queue is one whatever broker it is said to be on",
    ),
    (".*", "body (none|null)", ".*", "a body is needed"),
    ("(check|heartbeat|create).*", ".*(codeSet|tagsSet).*", ".*", "a set of numbers or tags is a list of them"),
    ("create groups?", ".*groupRetryPolicy.*", ".*", "a group without a retry policy has the default"),
    ("heartbeat.*", ".*", r'.*IS_SUPPORT_HEART_BEAT_V2: Java "true", ours "false"', "see broker/docs/internals/limits.md"),
    (
        "query offset.*",
        ".*",
        r"answer\.0\.code: Java 22, ours 0",
        "in an empty queue: as RocketMQ until 5.0, so that the first message is for a new group too",
    ),
    ("heartbeat", "heartbeatFingerprint bool", ".*", "see broker/docs/internals/limits.md"),
    ("heartbeat", ".*", r'.*: Java "absent", ours ""', "a text that is missing is empty"),
    ("heartbeat", ".*subVersion.*", ".*", "a version that is missing or a list is 0 or its element"),
    ("create topics", ".*topicFilterType.*", r"answer\.1\..*", "an unknown filter type is the default"),
    ("consume queue", "count.*", ".*", "there is no message among none"),
    ("consume queue", "topic empty", ".*", "there is no such topic"),
    ("subscription", "topic missing", ".*", "Java fails with an exception where we go on"),
    ("system topics", ".*", r"answer\.0\.body\.topicList.*", "topics of features that are not available yet"),
    ("broker statistics", "statsKey (a word|-1)", ".*", "other cases send to these topics"),
    ("query by key.*", ".*", r"answer\.0\.fields\.indexLastUpdatePhyoffset: Java .\d+., ours .\d+.", "the logs differ"),
    ("query by key.*", "topic (a word|-1)", r"answer\.0\.body.*", "other cases send to these topics"),
    ("cluster|members of a broker name", ".*", r"answer\.0\.body\.bare keys.*", "Java's clients read both, others need quotes"),
    (
        "close the broker.*",
        ".*",
        r"answer\.2\.fields\.(MSG_REGION|TRACE_ON|msgId|queueId|queueOffset|transactionId): Java .*, ours .absent.",
        "clients read these fields from successes only",
    ),
    ("(topics|groups) of the broker", ".*", r"answer\.0\.fields\.total(Topic|Group)Num.*", "other cases made some"),
    ("configuration of the broker", ".*", r"answer\.0\.fields\.version.*", "each counts its own changes"),
    ("runtime info", ".*", r'answer\.0\.body\.\S+: Java "absent".*', "RaftMQ says more"),
    (
        "runtime info",
        ".*",
        r"answer\.0\.body\.(commitLogDiskRatio_\S+|putLatency999|putMessageDistributeTime): .*",
        "the ratio is told once, and `/metrics` has all latencies",
    ),
    ("runtime info", ".*", r'\S*Tps: Java "[N ]*", ours "N N N"', "RocketMQ leaves out an average that it does not have yet"),
    ("where a master replicates", ".*", r"answer\.0\.fields\.(masterFlushOffset|masterHaAddress).*", "logs and ports differ"),
    ("where a master replicates", ".*", r"answer\.0\.fields\.newestMessageMs.*", "only our brokers read it"),
    (
        "(take writing away|give writing back|forget a topic)",
        "(brokerName|topic) missing|empty header|no header",
        r"answer\.0\.code: Java 0, ours 1",
        "Java says that it is done, and does nothing without a name",
    ),
    ("delete (topics|groups)", ".*", r"answer\.0\.code: Java 3, ours 0", "RocketMQ has it since 5.5.1"),
    ("change a key to a word", ".*", r"answer\.0\.code: Java 0, ours 29", "what is no number is refused"),
    ("(send )?half.*|send a half.*", ".*", r"answer\.0\.fields\.queueOffset.*", "all cases have one half queue"),
    ("a timer.*", ".*", r"answer\.0\.fields\.queueOffset.*", "all cases have one timer queue"),
    ("(a timer|recall).*", ".*", r'answer\.0\.fields\.(MSG_REGION|TRACE_ON): Java .*, ours "absent"', "clients read these fields from successes only"),
    (
        "send a half.*|half.*its flag only",
        ".*",
        r"answer\.0\.code: Java 0, ours 13",
        "Java acknowledges half a message that its properties do not show as one, and nobody ever gets it",
    ),
    ("half.*tried again", ".*", r"answer\.1\..*", "Java acknowledges it, and nobody ever gets it"),
    ("commit a delayed.*", ".*", r"answer\.[12]\..*", "Java acknowledges it, and nobody ever gets it"),
    ("commit again", ".*", r"answer\.1\..*", "Java stores the message twice"),
    ("send a batch with TIMER.*", ".*", ".*", "Java acknowledges it, and nobody ever gets it"),
    ("consume time span", ".*", r".*Str: Java .*, ours .absent.", "tools make these texts from the numbers"),
    ("clone offsets", ".*", ".*", "a group has a name; without a topic all of them are meant"),
    ("(reset offsets|topics of a group)", "group (a word|-1)", ".*", "other cases used that group"),
    ("pull.*", "expressionType (a word|-1)", ".*", "Java hands out everything when it does not know the type"),
    (
        "a message with priority.*",
        ".*",
        r"answer\.0\.fields\.queueId.*",
        "the answer names the queue that the message is in",
    ),
    ("put value", "value missing", ".*", "a value that is missing is empty"),
    ("(get value|list of values|delete value)", ".*", r".*code: Java 22, ours 0|.*body.*", "other cases used that name"),
    ("route.*", "topic (a word|-1)", ".*", "other cases registered that topic"),
    ("register a broker", "brokerId -1", ".*", "a broker id is 0 or more"),
    ("register a .*", "(topic|brokerName|clusterName|brokerAddr) missing|.* header|body none", ".*", "a name is needed"),
]


class Side:
    """A name server and a broker of the same product."""

    def __init__(self, name, broker, name_server):
        self.name = name
        self.addresses = {java_requests.BROKER: broker, NAMESRV: name_server}
        self.connections = {}
        # The remark of the last answer, for display: its text is not compared. `offset` is the last physical offset
        # pulled, which replaces $O in later requests.
        self.remark = None
        self.offset = 0
        # Queue offset ($Q) and physical offset ($S) of the last message sent.
        self.queue_offset, self.sent = 0, 0
        # The handle that recalls that message: $H.
        self.handle = ""

    def connection(self, server):
        """Returns the connection of the current case to a server."""
        if server not in self.connections:
            self.connections[server] = remoting.Connection(self.addresses[server], ANSWER_TIMEOUT)
        return self.connections[server]

    def close(self):
        """Closes the connections of the current case."""
        for connection in self.connections.values():
            connection.close()
        self.connections = {}

    def answer(self, request, number):
        """Sends one variant of a request and returns its answer in a comparable form."""
        answered = self.one_answer(named(request, number, self.places()))
        until = time.monotonic() + request.patience
        while request.until and time.monotonic() < until:
            name, value = request.until
            if answered.get("fields", {}).get(name) == value:
                break
            time.sleep(POLL)
            answered = self.one_answer(named(request, number, self.places()))
        return answered

    def places(self):
        """Returns the values of $O, $Q, $S and $H."""
        return {"$O": self.offset, "$Q": self.queue_offset, "$S": self.sent, "$H": self.handle}

    def one_answer(self, request):
        """Sends a request once and returns its answer in a comparable form."""
        try:
            header, body = self.exchange(request)
        except (OSError, remoting.Failed) as error:
            self.close()
            return {"nothing": type(error).__name__}
        sent = (header.get("extFields") or {}).get("msgId", "")
        if request.code in SENDS and header["code"] == remoting.SUCCESS and len(sent) == 32:
            self.sent = int(sent[16:], 16)
            self.queue_offset = int(header["extFields"]["queueOffset"])
            # The handle contains the time.
            self.handle = header["extFields"].pop("recallHandle", "")
            header["extFields"]["has a recall handle"] = bool(self.handle)
        fields = {name: plain(value) for name, value in (header.get("extFields") or {}).items()}
        self.remark = header.get("remark")
        found = content(body, request)
        if isinstance(found, list) and found and "physical" in found[0]:
            self.offset = found[0]["physical"]
            for one in found:
                del one["physical"]
        return {"code": header["code"], "fields": fields, "body": found}

    def exchange(self, request):
        """Sends a request and reads its answer."""
        connection = self.connection(request.server)
        connection.opaque += 1
        header = {
            "code": request.code,
            "language": "JAVA",
            "version": request.version,
            "opaque": connection.opaque,
            "flag": 0,
            "serializeTypeCurrentRPC": "JSON",
        }
        fields = request.fields
        if fields is not None:
            header["extFields"] = fields if request.raw_fields else {k: str(v) for k, v in fields.items()}
        text, body = json.dumps(header).encode(), request.encoded()
        connection.socket.sendall(struct.pack(">II", 4 + len(text) + len(body), len(text)) + text + body)
        while True:
            answer, body = connection.read()
            if answer["opaque"] == connection.opaque and answer["flag"] & 1:
                return answer, body


# Matches values that differ between any two runs.
VOLATILE = re.compile(r"127\.0\.0\.1:\d+|(?<!\d\.)\b1[6-9]\d{11}\b|\b[0-9A-F]{32}(?:[0-9A-F]{24})?(?:,[0-9A-F]{32})*\b|\bd\d+[TGPC]\b")


# Fields of bodies whose values are log offsets or rates.
FLEETING = {"consumeStatsList", "delayTime", "totalDiff", "totalInflightDiff", "physicOffset", "physicSize", "topicPutTps", "statsDay", "statsHour", "statsMinute"}


def plain(value):
    """Replaces the parts of a text that differ between any two runs."""

    def stand_in(found):
        text = found[0]
        if ":" in text:
            return "<address>"
        if text[0] == "d":
            return "<" + text[-1] + ">"
        return "<time>" if len(text) == 13 else "<id>"

    return VOLATILE.sub(stand_in, str(value))


def content(body, request):
    """Converts a body to a comparable form."""
    if not body:
        return None
    if request.part or request.form_only:
        value = normal(part_of(body.decode(), request.part))
        return form(value) if request.form_only else value
    if body[:1] in b"{[":
        value = normal(parse(body.decode()))
        # Old clients can read numeric keys only without quotes.
        return {"bare keys": True, **value} if BARE_KEY.search(body) else value
    try:
        return [message(record) for record in records(body)]
    except (struct.error, IndexError, UnicodeDecodeError):
        return plain(body.decode(errors="replace"))


def part_of(text, part):
    """Returns the value at a path of a JSON text, or the selected lines of a properties text."""
    if text[:1] not in "{[":
        lines = dict(line.split("=", 1) for line in text.splitlines() if "=" in line)
        return {name: lines.get(name, "absent") for name in part}
    value = parse(text)
    for step in part:
        if isinstance(value, dict):
            value = value.get(step, "absent")
        else:
            value = "there" if step in value else "absent"
    return value


QUANTITY = re.compile(r"-?\d+(?:\.\d+)?(?:E-?\d+)?")
UNIT = re.compile(r"\b(?:[KMGTPE]i)?B\b")


def form(value):
    """Returns a value with numbers and units replaced."""
    if isinstance(value, dict):
        return {name: form(inner) for name, inner in value.items()}
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        return "N"
    return UNIT.sub("B", QUANTITY.sub("N", value)) if isinstance(value, str) else value


def records(body):
    """Decodes the stored messages in a body."""
    place = 0
    while place < len(body):
        (size,) = struct.unpack_from(">I", body, place)
        yield body[place : place + size]
        place += size


def message(record):
    """Decodes a stored message, without offsets and times."""
    _, _, crc, queue, flag, offset, physical, sys_flag = struct.unpack_from(">IIIIIQQI", record)
    place = 84
    (length,) = struct.unpack_from(">I", record, place)
    body = record[place + 4 : place + 4 + length]
    place += 4 + length
    topic = record[place + 1 : place + 1 + record[place]].decode()
    place += 1 + record[place]
    (length,) = struct.unpack_from(">H", record, place)
    properties = record[place + 2 : place + 2 + length].decode().split("\x02")
    return {
        "crc": crc,
        "queue": queue,
        "flag": flag,
        "offset": offset,
        "physical": physical,
        "sysFlag": sys_flag,
        "body": body.decode(),
        "topic": plain(topic),
        "properties": sorted(plain(entry) for entry in properties if entry),
    }


def normal(value):
    """Normalises a JSON value: replaces what differs between any two runs and sorts lists of texts."""
    if isinstance(value, dict):
        shown = {name: inner for name, inner in value.items() if name not in FLEETING}
        return {plain(name): normal(inner) for name, inner in sorted(shown.items())}
    if isinstance(value, list):
        return sorted((normal(inner) for inner in value), key=json.dumps)
    if isinstance(value, str):
        return plain(value)
    if isinstance(value, (int, float)) and not isinstance(value, bool) and value > 1e12:
        return "<time>"
    return value


BARE_KEY = re.compile(rb"[{,]\d+:")
TOKEN = re.compile(r'\s*("(?:[^"\\]|\\.)*"|[{}\[\],:]|[^\s{}\[\],:"]+)')


def parse(text):
    """Parses JSON as fastjson writes it: keys may be bare numbers, or objects."""
    value, place = parse_value(text, 0)
    if text[place:].strip():
        raise ValueError(f"something after the value: {text[place:][:80]}")
    return value


def parse_value(text, place):
    """Parses one value; returns (value, position after it)."""
    found = TOKEN.match(text, place)
    if not found:
        raise ValueError(f"no JSON at {text[place:][:80]!r}")
    token, place = found[1], found.end()
    if token == "{":
        members = {}
        while True:
            found = TOKEN.match(text, place)
            if found and found[1] == "}":
                return members, found.end()
            if found and found[1] == ",":
                place = found.end()
            key, place = parse_value(text, place)
            place = TOKEN.match(text, place).end()
            value, place = parse_value(text, place)
            members[key if isinstance(key, str) else json.dumps(normal(key), sort_keys=True)] = value
    if token == "[":
        items = []
        while True:
            found = TOKEN.match(text, place)
            if found and found[1] == "]":
                return items, found.end()
            if found and found[1] == ",":
                place = found.end()
            value, place = parse_value(text, place)
            items.append(value)
    return json.loads(token), place


def named(request, number, places):
    """Replaces $T, $G, $P and $C in a request by the names of a variant, and $O, $Q, $S and $H by the places of
    messages."""
    text = json.dumps(request.fields)
    for name, place in places.items():
        text = text.replace(name, str(place))
    for letter in "TGPC":
        text = text.replace(f"${letter}", f"d{number}{letter}")
    body, part = request.encoded(), request.part
    for letter in "TGPC":
        body = body.replace(f"${letter}".encode(), f"d{number}{letter}".encode())
        part = tuple(step.replace(f"${letter}", f"d{number}{letter}") for step in part)
    return dataclasses.replace(request, fields=json.loads(text), body=body, part=part)


def outcome(side, case, request, number):
    """Returns all answers of one variant: to the request itself and to the follow-up requests."""
    for one in case.before:
        side.answer(one, number)
    answers = [side.answer(request, number)]
    remark = side.remark
    answers += [side.answer(one, number) for one in case.after]
    side.remark = remark
    side.close()
    return answers


def answers_to(sides, case, variant, request, number):
    """Returns the answers of both sides. The Java broker makes a stored message visible shortly after its answer, so
    follow-up requests are repeated for a while if the answers differ in a way that is not intended."""
    # At the same time, because many variants wait for a message that never comes.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(lambda side: outcome(side, case, request, number), sides)
    until = time.monotonic() + SETTLE
    while theirs[0] == ours[0] and time.monotonic() < until:
        if all(expected(case.name, variant, difference) for difference in differences(theirs, ours)):
            break
        time.sleep(POLL)
        theirs, ours = (
            [first, *(side.answer(one, number) for one in case.after)]
            for side, (first, *_) in zip(sides, (theirs, ours))
        )
        for side in sides:
            side.close()
    return theirs, ours


def differences(theirs, ours, path="answer"):
    """Returns the differences between two values as lines."""
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for name in sorted({*theirs, *ours}):
            yield from differences(theirs.get(name, "absent"), ours.get(name, "absent"), f"{path}.{name}")
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for place, (one, other) in enumerate(zip(theirs, ours)):
            yield from differences(one, other, f"{path}.{place}")
    elif theirs != ours:
        yield f"{path}: Java {json.dumps(theirs)}, ours {json.dumps(ours)}"


def expected(case, variant, difference):
    """Returns the reason for an intended difference, or None."""
    for case_pattern, variant_pattern, difference_pattern, reason in EXPECTED:
        patterns = (case_pattern, case), (variant_pattern, variant), (difference_pattern, difference)
        if all(re.match(pattern + "$", text, re.DOTALL) for pattern, text in patterns):
            return reason
    return None


def compare(checks, sides, only):
    """Sends all requests to both sides and compares the answers."""
    number, silent, meant = 0, 0, collections.Counter()
    for case in [*java_pops.CASES, *java_kinds.CASES, *java_requests.CASES, *java_sql92.CASES]:
        different, sent = [], 0
        for variant, request in java_requests.variants(case):
            if only and not re.search(only, f"{case.name}: {variant}"):
                continue
            number, sent = number + 1, sent + 1
            theirs, ours = answers_to(sides, case, variant, request, number)
            silent += "nothing" in theirs[0] and "nothing" in ours[0]
            if theirs == ours:
                continue
            found = list(differences(theirs, ours))
            code = [difference for difference in found if difference.startswith("answer.0.code")]
            # If the codes differ, the other differences are only consequences.
            found = code or found
            reasons = [expected(case.name, variant, difference) for difference in found]
            if all(reasons):
                meant[reasons[0]] += 1
            else:
                remarks = [f"remarks: {[side.remark for side in sides]}"]
                different.append("\n    ".join([variant, *found, *remarks]))
        if sent:
            detail = f"{len(different)} differ\n  " + "\n  ".join(different)
            checks.check(not different, f"{case.request.code} {case.name}: {sent} variants", detail)
    for reason, count in meant.items():
        print(f"{count} differ as meant: {reason}")
    print(f"{number} requests to each")
    if not only or number > 1000:
        # Two sides that do not answer would be equal, too.
        checks.check(2 * silent < number, "most requests are answered", f"{silent} of {number} are not, by neither")


class Servers:
    """A Java name server and broker, and those of RaftMQ."""

    def __init__(self, folder):
        self.folder = folder
        self.processes = []

    def start(self):
        """Starts all four servers and waits until both sides accept messages."""
        java.prepare()
        # A broker with port P also listens on P-2, and a Java broker on P+1 as well.
        first = java.free_ports(12)
        name_server = java.NameServer(self.folder, first, heap="256m")
        self.processes.append(name_server.process)
        java_broker = f"127.0.0.1:{first + 3}"
        settings = ["enablePropertyFilter=true", "recallMessageEnable=true"]
        # With the defaults, one thread of the Java broker spins after the first transaction, and another scans the
        # whole timer wheel every second.
        settings += ["transactionOpBatchInterval=3600000", "transactionOpMsgMaxSize=1", "timerFlushIntervalMs=30000"]
        arguments = ["broker", self.folder / "java-broker", first + 3, name_server.address, *settings]
        self.processes.append(java.program(self.folder, "java-broker", *arguments))
        ours, our_name_server = f"127.0.0.1:{first + 8}", f"127.0.0.1:{first + 9}"
        settings = {
            "brokerClusterName": "DefaultCluster",
            "brokerName": "broker-a",
            "brokerIP1": "127.0.0.1",
            "listenPort": first + 8,
            "embeddedNamesrvPort": first + 9,
            "raftPort": first + 10,
            "httpPort": first + 11,
            "enablePropertyFilter": "true",
            "recallMessageEnable": "true",
            "storePathRootDir": self.folder / "store",
            "storePathCommitLog": self.folder / "store/commitlog",
        }
        file = self.folder / "broker.conf"
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()), encoding="utf-8")
        self.processes.append(java.Program(self.folder, "raftmq", [e2e.binary(), "broker", "-c", file]))
        sides = [Side("Java", java_broker, name_server.address), Side("ours", ours, our_name_server)]
        for side in sides:
            e2e.await_that(f"the broker of {side.name}", java.JVM_TIMEOUT, lambda side=side: self.serves(side))
        return sides

    def serves(self, side):
        """Returns whether a side's broker is registered and can create topics."""
        for program in self.processes:
            program.must_run()
        if ("broker-a", 0) not in (java.registered(side.addresses[NAMESRV]) or {}):
            return False
        made = side.answer(java_requests.Request(17, java_requests.topic_fields("ready")), 0)
        side.close()
        return made.get("code") == remoting.SUCCESS

    def stop(self):
        """Stops all servers."""
        for program in reversed(self.processes):
            program.stop()


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", help="a regular expression for 'CASE: VARIANT'")
    arguments = parser.parse_args()
    with e2e.temporary_folder() as folder:
        servers = Servers(pathlib.Path(folder))
        try:
            compare(checks, servers.start(), arguments.only)
        finally:
            servers.stop()


if __name__ == "__main__":
    e2e.main(run)
