#!/usr/bin/env python3
"""console.py [--shots FOLDER] [--cost TOPICS GROUPS TOPICS_OF_GROUP]: the console of every broker, with traffic and
while brokers die.

Runs three brokers with a load, a lagging group, a group whose members disagree, dead letters, delayed messages and an
open transaction. Every page and every link must answer, with its security headers and within its size limit. Forms must
do what they say, but not for requests from other sites or at a read-only broker; through them a fourth broker joins,
votes, leads and leaves. Then the leader gets `kill -9` while pages are open, and the quorum is lost. A real browser
visits the pages: no errors in its console, nothing loaded from other hosts, painted in time. --shots saves a picture of
each page. --cost only prints what pages cost with many topics and groups: time, processor time and memory. For ten
thousand topics that a hundred groups all consume, use --cost 10000 100 10000.
"""

import argparse
import contextlib
import html.parser
import http.client
import json
import os
import pathlib
import signal
import statistics
import struct
import subprocess
import threading
import time
import urllib.parse

import browser as chromium
import cluster as e2e
import configured as own
import remoting

SETTINGS = {
    "traceTopicEnable": "true",
    "transactionTimeOut": 3_600_000,
    # Browsers and brokers share the cores: a busy machine must not cause elections.
    "raftHeartbeatIntervalMs": 150,
    "raftElectionTimeoutMinMs": 900,
    "raftElectionTimeoutMaxMs": 1500,
}
READ_ONLY = "n3"
# The node that joins the group later.
NEWCOMER = "n4"
TOPIC = "orders"
LAGGING = "billing"
DIVIDED = "shipping"
SEND_BACK, RUNNING_INFO = 36, 307
CREATE_TOPICS, CLONE_OFFSETS = 18, 314
PUT_KEY, GET_KEY = 100, 101
TRACE_TOPIC = "RMQ_SYS_TRACE_TOPIC"
V5_5_0 = 513

# The console waits up to 10 s for a membership change, longer than for anything else. Unit: seconds.
ANSWER_TIMEOUT = 20
# Maximum size of a page with its style sheet, script and icon. Unit: bytes.
PAGE_MAX = 150_000
# Limit of the first paint over the loopback interface, in ms. Other work shares the cores, so the best of several tries
# counts. Where even an empty page is slow, three times its paint time is accepted.
PAINT_MAX, PAINT_FACTOR, PAINT_TRIES = 200, 3, 10 if e2e.CHECKS_SPEED else 1
EMPTY_PAGE = "data:text/html,<p>empty</p>"
# Numbers of topics and groups for the cost of pages, and the processor time that a page may then cost a broker. Unit of
# the latter: ms.
MANY = (10_000, 100, 200)
PAGE_COST_MAX = 50
# How often each page is requested in a row, and the number of rows.
PAGES_IN_A_ROW, ROWS = 10, 5
# Number of event streams that a broker serves to open pages.
STREAMS_MAX = 64
# How long pages may show that there is no leader after it was killed. Unit: seconds.
LEADERLESS_MAX = 5
PAGES_MAX = 400
# Number of messages sent through a form. A follower is only a moment behind its leader, so a single one proves little.
SENDS = 300
TABS = [
    "/", "/members", "/topics", "/groups", "/messages", "/dead-letters", "/waiting", "/name-servers", "/configuration",
    "/monitoring",
]
# Width of small phones. Unit: CSS pixels.
PHONE_WIDTH = 360
# Selects table cells so narrow that their text wraps every few letters.
SQUEEZED = """[...document.querySelectorAll("td")].filter((cell) => {
  const text = document.createRange();
  text.selectNodeContents(cell);
  const { width, height } = text.getBoundingClientRect();
  return width < 120 && height > 100 && !cell.querySelector(".button");
}).map((cell) => cell.innerText)"""
HOSTILE = "<script>alert(1)</script>\"'&"
# The system flag of a message whose body is compressed with ZSTD, and such a body: 5,000 times "a".
ZSTD_FLAGS = 0x201
ZSTD_BODY = bytes.fromhex("28b52ffd04584d0000106161010083d3032cd63c80d4")


class Brokers(own.Brokers):
    """Brokers whose consoles accept changes, except for one read-only broker. Each registers with all name servers."""

    def properties(self, name):
        name_servers = ";".join(f"127.0.0.1:{node['nameServerPort']}" for node in self.all_nodes.values())
        own_lines = f"namesrvAddr={name_servers}\nconsoleWriteEnable={str(name != READ_ONLY).lower()}\n"
        own_lines += "raftFormGroup=admin\n" if name == NEWCOMER else ""
        return super().properties(name) + own_lines

    def start_newcomer(self):
        """Starts a broker that does not belong to a group yet."""
        address, raft, http_port, name_server = own.free_ports(own.PORTS_PER_BROKER)
        self.all_nodes[NEWCOMER] = {
            "name": NEWCOMER,
            "address": f"127.0.0.1:{address}",
            "raftAddress": f"127.0.0.1:{raft}",
            "httpAddress": f"127.0.0.1:{http_port}",
            "nameServerPort": name_server,
            "dataDir": str(self.data / NEWCOMER),
        }
        self.restart(NEWCOMER)
        e2e.await_that("the newcomer to answer", e2e.START_TIMEOUT, lambda: self.status(NEWCOMER))

    def forget_newcomer(self):
        """Stops the new broker and removes it from the list of nodes."""
        self.end([NEWCOMER], signal.SIGTERM)
        del self.all_nodes[NEWCOMER]


class Page(html.parser.HTMLParser):
    """Collects the links, files and forms of a page, and whatever it must not contain."""

    def __init__(self, text):
        super().__init__()
        self.links, self.files, self.inline, self.forms = [], [], [], []
        self.ids = []
        self.feed(text)

    def handle_starttag(self, tag, attrs):
        attributes = dict(attrs)
        if "id" in attributes:
            self.ids.append(attributes["id"])
        if tag == "a" and "data-same-page" not in attributes:
            self.links.append(attributes["href"])
        if tag in ("link", "script", "img"):
            self.files.append(attributes.get("href") or attributes.get("src"))
        if tag == "style" or "style" in attributes or any(name.startswith("on") for name in attributes):
            self.inline.append(self.get_starttag_text())
        if tag == "form":
            self.forms.append((attributes.get("action"), {}))
        if tag in ("input", "button") and self.forms and "name" in attributes:
            self.forms[-1][1][attributes["name"]] = attributes.get("value", "")


class Visitor:
    """A browser session at one broker; keeps its cookie."""

    def __init__(self, address):
        self.address = address
        self.cookie = None

    def ask(self, method, path, fields=None, headers=()):
        """Sends a request and returns (status, headers, text) of the answer."""
        connection = http.client.HTTPConnection(*remoting.split(self.address), timeout=ANSWER_TIMEOUT)
        sent = dict(headers)
        if self.cookie:
            sent.setdefault("Cookie", self.cookie)
        body = None
        if fields is not None:
            sent["Content-Type"] = "application/x-www-form-urlencoded"
            body = urllib.parse.urlencode(fields, doseq=True)
        try:
            connection.request(method, path, body, sent)
            answer = connection.getresponse()
            # A downloaded message body need not be text.
            text = answer.read().decode(errors="replace")
            if "set-cookie" in answer.headers:
                self.cookie = answer.headers["set-cookie"].split(";")[0]
            return answer.status, answer.headers, text
        finally:
            connection.close()

    def get(self, path):
        """Returns the text of a page that must exist."""
        status, _, text = self.ask("GET", path)
        if status != 200:
            raise e2e.Broken(f"{path}: {status} {text}")
        return text

    def send(self, path, fields, headers=()):
        """Submits a form with the token of this session; returns (status, text or redirect target)."""
        token = self.cookie.split("=")[1] if self.cookie else ""
        status, found, text = self.ask("POST", path, {"token": token, **fields}, headers)
        return status, found.get("location", text)


class Consumer(threading.Thread):
    """A group member that answers when the broker asks for its subscriptions."""

    def __init__(self, address, group, client, expression):
        super().__init__(daemon=True)
        self.connection = remoting.Connection(address, None)
        self.subscription = {"topic": TOPIC, "subString": expression, "subVersion": 1}
        data = {
            "groupName": group,
            "consumeType": "CONSUME_PASSIVELY",
            "messageModel": "CLUSTERING",
            "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET",
            "subscriptionDataSet": [self.subscription],
        }
        body = {"clientID": client, "consumerDataSet": [data], "producerDataSet": [{"groupName": "checkout"}]}
        # The broker does not ask clients older than this version.
        frame = remoting.encode(remoting.HEART_BEAT, {}, json.dumps(body).encode(), version=V5_5_0)
        self.connection.socket.sendall(frame)
        self.start()
        threading.Thread(target=self.repeat, args=(frame,), daemon=True).start()

    def repeat(self, heartbeat):
        """Sends a heartbeat every 30 s, as stock clients do: a broker drops a client that is silent for two minutes."""
        while self.is_alive():
            self.join(30)
            try:
                self.connection.socket.sendall(heartbeat)
            except OSError:
                return

    def run(self):
        try:
            while True:
                header, _ = self.connection.read()
                if header["code"] == RUNNING_INFO and not header["flag"] & 1:
                    body = json.dumps({"subscriptionSet": [self.subscription]}).encode()
                    answer = remoting.encode(0, {}, body, header["opaque"], 1)
                    self.connection.socket.sendall(answer)
        except (OSError, remoting.Failed):
            pass


def fill(group):
    """Creates content for every page; the consumers stay connected."""
    address = group.nodes()[group.await_leader()]["address"]
    remoting.create_topic(address, TOPIC, 4)
    client = remoting.Client([address])
    for number in range(60):
        body = json.dumps({"order": number, "customer": HOSTILE, "lines": [{"item": "A-7", "count": number}]})
        fields = properties(UNIQ_KEY=f"KEY{number}", KEYS=f"order-{number} {HOSTILE}", TAGS="new")
        send(client, TOPIC, number % 4, fields, body.encode())
    send(client, TOPIC, 0, properties(KEYS="binary"), bytes(range(256)))
    send(client, TOPIC, 2, properties(KEYS="packed"), ZSTD_BODY, sysFlag=ZSTD_FLAGS)
    send(client, TOPIC, 1, properties(KEYS="late", DELAY="18"), b"in two hours")
    send(client, TOPIC, 1, properties(TRAN_MSG="true", PGROUP="payments", UNIQ_KEY="HALF"), b"half")
    timed = remoting.send_fields(TOPIC, properties(KEYS="timed", TIMER_DELAY_SEC="7000"))
    header, _ = client.call(remoting.SEND_MESSAGE, timed, b"later")
    if header["code"] != remoting.SUCCESS:
        raise e2e.Broken(f"a timer message was refused: {header}")
    tell(client)
    for name in (LAGGING, DIVIDED):
        remoting.create_group(address, name)
        for queue in range(4):
            remoting.commit_offset(address, name, TOPIC, queue, 2 if name == LAGGING else 15)
    connection = remoting.Connection(address)
    _, messages = remoting.pull(connection, TOPIC, 0, 0)
    for _ in range(3):
        (size,) = struct.unpack_from(">I", messages)
        (physical,) = struct.unpack_from(">Q", messages, 28)
        back = {"offset": physical, "group": LAGGING, "delayLevel": -1, "originTopic": TOPIC}
        remoting.ask(address, SEND_BACK, back)
        messages = messages[size:]
    connection.close()
    return [
        Consumer(address, DIVIDED, "10.0.0.7@4711", "*"),
        Consumer(address, DIVIDED, "10.0.0.8@4711", "*"),
        Consumer(address, DIVIDED, "10.0.0.9@4711", "urgent"),
    ]


def tell(client):
    """Sends the message traces of a producer and a consumer for the first message."""
    now = int(time.time() * 1000)
    records = [
        ["Pub", now, "region", "checkout", TOPIC, "KEY0", "new", "order-0", "broker", 60, 3, 0, "0" * 32, "true"],
        ["SubBefore", now + 20, "region", LAGGING, "REQUEST", "KEY0", 0, "order-0"],
        ["SubAfter", "REQUEST", "KEY0", 12, "false", "order-0", 2, now + 32, LAGGING],
    ]
    body = "".join("\x01".join(map(str, record)) + "\x02" for record in records)
    send(client, TRACE_TOPIC, 0, properties(KEYS="KEY0 order-0"), body.encode())


def properties(**pairs):
    """Encodes message properties."""
    return "".join(f"{name}\x01{value}\x02" for name, value in pairs.items())


def send(client, topic, queue, fields, body, **other):
    """Sends a message that must be stored."""
    sent = remoting.send_fields(topic, fields, queueId=queue, **other)
    header, _ = client.call(remoting.SEND_MESSAGE, sent, body)
    if header["code"] != remoting.SUCCESS:
        raise e2e.Broken(f"send: {header}")


def walk(checks, visitor, name):
    """Follows every link and visits each page once."""
    waiting, seen, problems, largest = ["/"], {"/"}, [], (0, "")
    while waiting and len(seen) < PAGES_MAX:
        path = waiting.pop(0)
        status, headers, text = visitor.ask("GET", path)
        if status != 200:
            problems.append(f"{path}: {status}")
            continue
        if "text/html" not in headers["content-type"]:
            continue
        page = Page(text)
        policy = headers.get("content-security-policy", "")
        if "default-src 'none'" not in policy or "unsafe" in policy:
            problems.append(f"{path}: policy '{policy}'")
        if page.inline or HOSTILE in text or "<script>alert" in text:
            problems.append(f"{path}: inline {page.inline}")
        if len(page.ids) != len(set(page.ids)):
            problems.append(f"{path}: an id occurs twice")
        weight = len(text.encode())
        for file in page.files:
            if not file.startswith("/assets/"):
                problems.append(f"{path}: loads {file}")
            weight += len(visitor.get(file))
        largest = max(largest, (weight, path))
        for link in page.links:
            found = urllib.parse.urljoin(path, link)
            if found.startswith("/") and "#" not in found and found not in seen:
                seen.add(found)
                waiting.append(found)
    checks.check(not problems, f"{name}: {len(seen)} pages and no broken link", problems[:5])
    checks.check(largest[0] < PAGE_MAX, f"{name}: the largest page weighs {largest[0] // 1000} kB", largest)


def contents(checks, group, visitor):
    """Checks that pages show the expected contents."""
    e2e.await_that("the leader to look at the groups", 30, lambda: "has 3 dead letters" in visitor.get("/"))
    expected = {
        "/": ["leads E2eBroker", "All 3 members answer", LAGGING, "has 3 dead letters", "Repairs"],
        "/members": ["3 of 3 voters answer", "Make n"],
        "/topics?q=ORD": [f">{TOPIC}</a>"],
        f"/topic?name={TOPIC}": [LAGGING, DIVIDED, "Next offset"],
        "/groups": [LAGGING, "checkout"],
        f"/group?name={DIVIDED}": ["10.0.0.9@4711", "unlike the others"],
        f"/messages?topic={TOPIC}": ["order-59", "&#60;script&#62;"],
        f"/messages?topic={TOPIC}&find=order-7": ["order-7 "],
        f"/messages?topic={TOPIC}&find=KEY8": ["order-8 "],
        f"/messages?topic={TOPIC}&find=packed": ["a" * 100],
        f"/trace?topic={TOPIC}&id=KEY0": [
            f"Stored in {TOPIC}", "Sent by checkout", "an exception", "has given it up"
        ],
        f"/dead-letters?group={LAGGING}": [TOPIC, "order-"],
        "/waiting": ["2\N{NARROW NO-BREAK SPACE}h", "payments", "timed"],
        "/name-servers": ["Broker names", "E2eBroker", group.nodes()[group.await_leader()]["address"]],
        "/configuration": ["listenPort", "brokerName"],
        "/configuration?different=true": ["dLegerSelfId", "n2"],
        "/monitoring": ["raftmq_send_seconds", visitor.address],
    }
    for path, texts in expected.items():
        text = visitor.get(path)
        missing = [each for each in texts if each.replace("\N{NO-BREAK SPACE}", " ") not in text]
        checks.check(not missing, f"{path} shows what is there", missing)


def changes(checks, group, visitor):
    """Checks that forms have the described effect, and only for this session."""
    visitor.get("/topics")
    made = {"name": "made", "read_queues": 2, "write_queues": 2, "perm": 6}
    stranger = Visitor(visitor.address)
    refused = [
        stranger.send("/topic/put", made)[0],
        visitor.send("/topic/put", {**made, "token": "0" * 32})[0],
        visitor.send("/topic/put", made, {"Origin": "https://example.com"})[0],
        visitor.send("/topic/put", made, {"Sec-Fetch-Site": "cross-site"})[0],
    ]
    checks.check(refused == [403] * 4, "a form of another site changes nothing", refused)
    read_only = Visitor(group.nodes()[READ_ONLY]["httpAddress"])
    status, text = read_only.get("/topics") and read_only.send("/topic/put", made)
    forms = [action for action, _ in Page(read_only.get(f"/topic?name={TOPIC}")).forms]
    is_kept = status == 403 and "consoleWriteEnable" in text and not forms
    checks.check(is_kept, "a read-only console changes nothing and has no form for it", (status, forms))
    status, _, _ = visitor.ask("GET", "/topic?name=made")
    checks.check(status == 404, "the topic is not there by then", status)
    status, where = visitor.send("/topic/put", made)
    checks.check(status == 303 and "The topic is saved" in visitor.get(where), "a topic is created", (status, where))

    def is_found_at_once(key):
        status, _ = visitor.send("/topic/send", {"name": "made", "keys": key, "tags": "t", "body": "grün\r\n"})
        return status == 303 and "grün" in visitor.get(f"/messages?topic=made&find={key}")

    missed = [number for number in range(SENDS) if not is_found_at_once(f"k{number}")]
    checks.check(not missed, "a message that is sent at a follower is found there by its key at once", missed)
    status, text = visitor.send("/topic/delete", {"name": "made", "typed": "mad"})
    checks.check(status == 400, "a topic is not deleted without its name", status)
    status, _ = visitor.send("/topic/delete", {"name": "made", "typed": "made"})
    gone, _, _ = visitor.ask("GET", "/topic?name=made")
    checks.check((status, gone) == (303, 404), "a topic is deleted", (status, gone))
    status, text = visitor.send("/topic/put", {**made, "name": "no spaces allowed"})
    checks.check(status == 409 and "illegal" in text, "what the broker refuses is told", (status, text[-400:]))
    groups(checks, visitor)
    resets(checks, group, visitor)
    letters(checks, group, visitor)
    key_values(checks, group, visitor)


def groups(checks, visitor):
    """Creates, disables and deletes a consumer group."""
    made = {"name": "made", "attempts": 3, "consumes": "true"}
    status, where = visitor.send("/group/put", made)
    checks.check(status == 303 and "The group is saved" in visitor.get(where), "a group is created", (status, where))
    status, where = visitor.send("/group/put", {**made, "consumes": "false"})
    is_off = status == 303 and "<dt>Consuming</dt>" in visitor.get(where)
    checks.check(is_off, "a group is switched off", (status, where))
    text, status, where = confirm(visitor, "/group/delete?name=made")
    gone, _, _ = visitor.ask("GET", "/group?name=made")
    is_gone = "are gone from E2eBroker" in text and (status, gone) == (303, 404)
    checks.check(is_gone, "a group is deleted after a question", (status, where, gone))


def key_values(checks, group, visitor):
    """Checks that values are equal at all name servers, or that the page shows where they differ."""
    servers = [f"127.0.0.1:{node['nameServerPort']}" for node in group.all_nodes.values()]
    key = {"namespace": "settings", "key": "colour"}
    status, where = visitor.send("/name-servers/put", {**key, "value": "green"})
    found = [remoting.ask(server, GET_KEY, key)[0]["extFields"]["value"] for server in servers]
    is_saved = status == 303 and "green" in visitor.get(where) and found == ["green"] * len(servers)
    checks.check(is_saved, "a value is saved at all name servers", (status, where, found))
    remoting.ask(servers[0], PUT_KEY, {**key, "value": "red"})
    text = visitor.get("/name-servers?namespace=settings")
    checks.check("Name servers disagree" in text, "name servers with different values are told apart", text[-800:])
    text, status, where = confirm(visitor, "/name-servers/delete?" + urllib.parse.urlencode(key))
    is_gone = status == 303 and "settings has no keys" in visitor.get(where)
    checks.check("gone from all name servers" in text and is_gone, "a key is deleted after a question", (status, where))


def node_id(name):
    """Returns the Raft id of a node."""
    return int(name[1:]) + 1


def confirm(visitor, path):
    """Waits until a change can be made, reads its confirmation page and confirms; returns (text of the page, status,
    redirect target)."""

    def question():
        text = visitor.get(path)
        forms = Page(text).forms
        return forms and (text, forms[0])

    text, form = e2e.await_that(f"{path} to be possible", e2e.LEADER_TIMEOUT, question)
    return text, *visitor.send(*form)


def members(checks, group, visitor):
    """Adds a broker, makes it a voter and the leader, and removes it. Each change comes after a page that explains
    it."""
    leader = group.await_leader()
    group.start_newcomer()
    new, place = node_id(NEWCOMER), group.all_nodes[NEWCOMER]["raftAddress"]
    change = lambda step, name: f"/members/change?step={step}&id={node_id(name)}"

    def known(*kinds):
        """Returns whether the leader lists the new broker as a member of one of these kinds."""
        status = group.status(group.await_leader()) or {}
        return any(member["id"] == new for kind in kinds for member in status.get(kind, ()))

    def soon(is_so):
        """Returns whether the condition holds now or half a second later: a status may be that old."""
        return is_so() or time.sleep(0.5) or is_so()

    status, text = visitor.send("/members/look", {"address": place})
    is_asked = status == 200 and "receives the log" in text and "does not vote yet" in text
    checks.check(is_asked and not known("learners"), "a broker is looked at before it is added", text[-800:])
    status, where = visitor.send(*Page(text).forms[0])
    is_told = status == 303 and "is a member now" in visitor.get(where)
    checks.check(is_told and soon(lambda: known("learners")), "a broker is added, without a vote", (status, where))
    has_log = lambda: change("vote", NEWCOMER) in Page(visitor.get("/members")).links
    e2e.await_that("the newcomer to have the log", e2e.CATCH_UP_TIMEOUT, has_log)
    text, status, where = confirm(visitor, change("vote", NEWCOMER))
    is_asked = "4 voters" in text and "3 of them have it" in text
    is_done = status == 303 and soon(lambda: known("voters"))
    checks.check(is_asked and is_done, "it votes", (status, where, text[-800:]))
    stale = {"step": "leave", "id": new, "seen": "2,3,4"}
    status, text = visitor.send("/members/change", stale)
    checks.check(status == 409 and known("voters"), "nothing is changed of a group that is another one", status)

    def hand_over(name):
        """Asks for a hand-over; on a busy machine it may time out, and the caller repeats it."""
        for form in Page(visitor.get(change("lead", name))).forms:
            visitor.send(*form)
        return group.leader() == name

    e2e.await_that("the newcomer to lead", e2e.LEADER_TIMEOUT, lambda: hand_over(NEWCOMER))
    is_kept = lambda: "leads: make another member the leader first" in visitor.get(change("leave", NEWCOMER))
    e2e.await_that("the console to know that it leads", e2e.LEADER_TIMEOUT, is_kept)
    forms = Page(visitor.get(change("leave", NEWCOMER))).forms
    checks.check(not forms, "it leads, and cannot be removed", forms)
    e2e.await_that("the old leader to lead", e2e.LEADER_TIMEOUT, lambda: hand_over(leader))
    read_only = Visitor(group.nodes()[READ_ONLY]["httpAddress"])
    is_named = lambda: f"raftmq admin remove {NEWCOMER} " in read_only.get(change("leave", NEWCOMER))
    e2e.await_that("the read-only console to name the command", e2e.LEADER_TIMEOUT, is_named)
    forms = Page(read_only.get(change("leave", NEWCOMER))).forms
    refused = read_only.send("/members/change", {"step": "leave", "id": new, "seen": "2,3,4,5"})[0]
    checks.check((forms, refused) == ([], 403), "a read-only console changes nobody", (forms, refused))
    text, status, where = confirm(visitor, change("leave", NEWCOMER))
    is_gone = status == 303 and soon(lambda: not known("voters", "learners"))
    checks.check("3 voters" in text and is_gone, "it leaves the group", (status, where, text[-800:]))
    group.forget_newcomer()


def resets(checks, group, visitor):
    """Checks that an offset reset does what its preview shows."""
    address = group.nodes()[group.await_leader()]["address"]
    fields = {"group": LAGGING, "topic": TOPIC, "to": "latest", "time": ""}
    text = visitor.get("/group/reset?" + urllib.parse.urlencode(fields))
    checks.check("will never be consumed" in text, "a reset tells what is skipped")
    status, _ = visitor.send("/group/reset", fields)
    offset = remoting.committed_offset(address, LAGGING, TOPIC, 1)
    end = remoting.queue_bounds(address, TOPIC, 1)[1]
    checks.check(status == 303 and offset == end, "a group is moved to the end", (status, offset, end))
    text = visitor.get("/group/reset?" + urllib.parse.urlencode({**fields, "to": "earliest"}))
    checks.check("will be consumed again" in text, "a reset tells what comes again")
    status, _ = visitor.send("/group/reset", {**fields, "to": "earliest"})
    offset = remoting.committed_offset(address, LAGGING, TOPIC, 1)
    checks.check(status == 303 and offset == 0, "a group is moved to the beginning", (status, offset))


def letters(checks, group, visitor):
    """Checks that resent dead letters are delivered again as retries."""
    address = group.nodes()[group.await_leader()]["address"]
    page = visitor.get(f"/dead-letters?group={LAGGING}")
    chosen = [part.split('"')[0] for part in page.split('name="at" value="')[1:]]
    status, where = visitor.send("/dead-letters/resend", {"group": LAGGING, "at": chosen[:2]})
    retries = remoting.queue_bounds(address, f"%RETRY%{LAGGING}", 0)[1]
    checks.check((status, retries) == (303, 2), "two dead letters are sent again", (status, where, retries))
    connection = remoting.Connection(address)
    _, messages = remoting.pull(connection, f"%RETRY%{LAGGING}", 0, 0)
    connection.close()
    has_origin = f"RETRY_TOPIC\x01{TOPIC}".encode() in messages and b"DLQ_" not in messages
    checks.check(has_origin, "their consumer sees the first topic", messages)
    status, _ = visitor.send("/dead-letters/resend", {"group": LAGGING})
    checks.check(status == 400, "without a choice nothing is sent", status)


def walk_in_browser(checks, visitor, shots):
    """Opens each page in a real browser and makes a change by clicking."""
    address = f"http://{visitor.address}"
    message = Page(visitor.get(f"/messages?topic={TOPIC}")).links
    message = next(link for link in message if link.startswith("/message?at="))
    pages = [*TABS, f"/topic?name={TOPIC}", f"/group?name={DIVIDED}", f"/messages?topic={TOPIC}", message]
    reset = {"group": LAGGING, "topic": TOPIC, "to": "latest"}
    pages += [f"/dead-letters?group={LAGGING}", "/group/reset?" + urllib.parse.urlencode(reset)]
    pages.append(f"/trace?topic={TOPIC}&id=KEY0")
    changes_of_members = Page(visitor.get("/members")).links
    pages.append(next(link for link in changes_of_members if link.startswith("/members/change?")))
    with chromium.running_browser() as page:
        page.look(1280, 800, "light")
        paints, empty = [], paint(page, EMPTY_PAGE)
        for path in pages:
            paints.append((paint(page, address + path), path))
            foreign = [url for url in page.requests if not url.startswith((address, "data:"))]
            checks.check(not foreign, f"{path} loads nothing from elsewhere", foreign)
            for scheme in ("light", "dark") if shots else ():
                for width in (1280, PHONE_WIDTH):
                    page.look(width, 800, scheme)
                    name = path.split("?")[0].strip("/").replace("/", "-") or "cluster"
                    name += "-list" if "topic=" in path and path.startswith("/messages") else ""
                    page.screenshot(shots / f"{name}-{width}-{scheme}.png")
            page.look(PHONE_WIDTH, 800, "light")
            wide = page.run("document.documentElement.scrollWidth")
            checks.check(wide <= PHONE_WIDTH, f"{path} fits a phone", wide)
            squeezed = page.run(SQUEEZED)
            checks.check(not squeezed, f"{path} can be read on a phone", squeezed)
            page.look(1280, 800, "light")
            if e2e.CHECKS_SPEED and paints[-1][0] >= PAINT_MAX:
                # The machine may be busier now than at the beginning.
                empty = max(empty, paint(page, EMPTY_PAGE))
        slowest = max(paints)
        is_soon = slowest[0] < max(PAINT_MAX, PAINT_FACTOR * empty)
        checks.speed(is_soon, f"painted after {slowest[0]:.0f} ms at most, an empty page after {empty:.0f}", slowest)
        page.open(address + "/topics")
        page.run("const q = document.querySelector('[type=search]'); q.value = 'nobody'; "
                 "q.dispatchEvent(new Event('input', { bubbles: true }))")
        e2e.await_that("the search", 10, lambda: "No name has" in page.run("document.body.innerText"))
        page.open(address + "/topics")
        page.run("document.querySelector('details').open = true; "
                 "document.querySelector('details [name=name]').value = 'clicked'")
        page.follow("document.querySelector('details button').click()")
        text = page.run("document.body.innerText")
        checks.check("The topic is saved" in text, "a browser creates a topic", text[:300])
        checks.check(not page.errors, "no error in the browser's console", page.errors[:3])


def ask_until_done(group, code, fields=(), body=b""):
    """Sends an idempotent request to the leader until it succeeds. On a busy machine the leader may have changed
    meanwhile."""

    def is_done():
        try:
            remoting.ask(group.nodes()[group.await_leader()]["address"], code, fields, body, timeout=60)
            return True
        except (OSError, remoting.Failed):
            return False

    e2e.await_that(f"request {code}", 60, is_done)


def make_many(group, topics, groups, topics_of_group):
    """Creates topics, and groups with offsets in some of them."""
    names = [f"many-{number:05}" for number in range(topics)]
    for first in range(0, topics, 500):
        part = [
            {"topicName": name, "readQueueNums": 2, "writeQueueNums": 2, "perm": 6, "topicFilterType": "SINGLE_TAG"}
            for name in names[first : first + 500]
        ]
        ask_until_done(group, CREATE_TOPICS, body=json.dumps({"topicConfigList": part}).encode())
    ask_until_done(group, remoting.CREATE_GROUP, body=json.dumps({"groupName": "many"}).encode())
    client = remoting.Client(group.addresses())
    for name in names[:topics_of_group]:
        for queue in range(2):
            offset = {"consumerGroup": "many", "topic": name, "queueId": queue, "commitOffset": 0}
            try:
                is_done = client.call(remoting.UPDATE_CONSUMER_OFFSET, offset)[0]["code"] == remoting.SUCCESS
            except (OSError, remoting.Failed, ValueError):
                is_done = False
            if not is_done:
                ask_until_done(group, remoting.UPDATE_CONSUMER_OFFSET, offset)
    for number in range(groups):
        ask_until_done(group, CLONE_OFFSETS, {"srcGroup": "many", "destGroup": f"many-{number}"})


def costs(checks, group, topics, groups, topics_of_group):
    """Measures what pages cost a broker with many topics and groups."""
    leader = group.await_leader()
    memory = [e2e.memory_bytes(group.nodes()[leader]["pid"])]
    make_many(group, topics, groups, topics_of_group)
    leader = group.await_leader()
    pid = group.nodes()[leader]["pid"]
    memory.append(e2e.memory_bytes(pid))
    visitor = Visitor(group.nodes()[leader]["httpAddress"])
    pages = [*TABS, "/topics?q=9&page=3", "/topic?name=many-00000", "/group?name=many"]
    found = [(path, *cost(pid, visitor, path)) for path in pages]
    memory.append(e2e.memory_bytes(pid))
    shown = ", ".join(f"{size / 2**20:.0f}" for size in memory)
    print(f"{topics} topics, {groups} groups, each with offsets in {topics_of_group} topics")
    print(f"memory of the broker before them, with them, and after {len(pages) * ROWS * PAGES_IN_A_ROW} pages: {shown} MiB")
    print(f"{'page':<26} {'processor ms':>12} {'median ms':>10} {'slowest ms':>10} {'kB':>6}")
    for path, processor, times, size in found:
        print(f"{path:<26} {processor:>12.1f} {statistics.median(times):>10.1f} {max(times):>10.1f} {size / 1000:>6.0f}")
    dearest = max(found, key=lambda row: row[1])
    checks.check(dearest[1] < PAGE_COST_MAX, f"a page costs {dearest[1]:.0f} ms of processor time at most", dearest)


def cost(pid, visitor, path):
    """Returns the processor time of a page (ms), its response times (ms) and its size (bytes)."""
    ticks = lambda: sum(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]))
    least, times, size = float("inf"), [], 0
    for _ in range(ROWS):
        begin = ticks()
        for _ in range(PAGES_IN_A_ROW):
            asked = time.monotonic()
            size = len(visitor.get(path).encode())
            times.append((time.monotonic() - asked) * 1000)
        # The minimum counts, because the broker has other work too.
        least = min(least, (ticks() - begin) * 1000 / os.sysconf("SC_CLK_TCK") / PAGES_IN_A_ROW)
    return least, times, size


def paint(page, address):
    """Returns the first paint of a page: the best of several tries, until one is fast enough. Unit: ms."""
    best = float("inf")
    for _ in range(PAINT_TRIES):
        page.open(address)
        first = "performance.getEntriesByType('paint')[0]?.startTime"
        best = min(best, e2e.await_that("the paint", 10, lambda: page.run(first)))
        if best < PAINT_MAX:
            break
    return best


def crowd(checks, group):
    """Opens a page while other clients hold all event streams that the broker offers."""
    address = group.nodes()[group.await_leader()]["httpAddress"]
    with contextlib.ExitStack() as others:
        for _ in range(STREAMS_MAX):
            stream = others.enter_context(contextlib.closing(http.client.HTTPConnection(address, timeout=30)))
            stream.request("GET", "/live")
            stream.getresponse()
        page = others.enter_context(chromium.running_browser())
        page.open(f"http://{address}/")
        # The browser reads its events only while it waits for an answer, so every poll evaluates something in the page.
        is_lost = lambda: not page.run("document.getElementById('lost').hidden")
        loads = lambda: sum(asked.endswith(f"{address}/") for asked in page.requests)
        e2e.await_that("the page to load itself without news", 20, lambda: not is_lost() and loads() > 1)
        checks.check(not is_lost(), "one page too many goes on without news", "it says that the broker is gone")


def failover(checks, group):
    """Kills the leader while a browser shows a page and others are being requested."""
    leader = group.await_leader()
    others = [name for name in group.all_nodes if name != leader]
    visitor = Visitor(group.nodes()[others[0]]["httpAddress"])
    with chromium.running_browser() as page:
        page.look(1280, 800, "light")
        page.open(f"http://{visitor.address}/")
        title = "document.getElementById('lead').innerText.split('.')[0]"
        before = page.run(title)
        group.kill(leader)
        begin, answers, led = time.monotonic(), [], None
        while led is None and time.monotonic() < begin + 30:
            for path in TABS:
                status, _, text = visitor.ask("GET", path)
                answers.append((path, status))
                if path == "/" and " leads E2eBroker" in text and f">{leader} leads" not in text:
                    led = time.monotonic() - begin
        bad = [answer for answer in answers if answer[1] != 200]
        checks.check(not bad, f"{len(answers)} pages during the failover, all of them there", bad[:5])
        checks.check(led, "the next leader is shown")
        checks.speed(led and led < LEADERLESS_MAX, f"the next leader is shown after {led or 99:.1f} s")
        e2e.await_that("the open page to follow", 10, lambda: before != page.run(title) != "E2eBroker has no leader")
        checks.check(True, f"an open page goes from '{before}' to '{page.run(title)}'")
        group.kill(group.await_leader(besides=(leader,)))
        left = next(name for name, node in group.nodes().items() if node["pid"])
        visitor = Visitor(group.nodes()[left]["httpAddress"])
        e2e.await_that("the loss to be told", 20, lambda: "no leader that this broker can reach" in visitor.get("/"))
        page_of_members = visitor.get("/members")
        is_told = "members cannot be changed now" in page_of_members and "/members/change" not in page_of_members
        checks.check(is_told, "without a quorum no change of the members is offered", page_of_members[-800:])
        bad = [path for path in [*TABS, f"/messages?topic={TOPIC}"] if visitor.ask("GET", path)[0] != 200]
        checks.check(not bad, "without a quorum the pages are there, and say so", bad)
        page.open(f"http://{visitor.address}/")
        group.kill(left)
        e2e.await_that("the open page to tell", 10, lambda: not page.run("document.getElementById('lost').hidden"))
        for name in group.all_nodes:
            group.restart(name)
        group.await_ready()
        e2e.await_that("the open page to go on", 20, lambda: page.run("document.getElementById('lost').hidden"))
        checks.check(True, "an open page tells that its broker is gone, and goes on when it is back")


def run(checks):
    parser = argparse.ArgumentParser()
    parser.add_argument("--shots", type=pathlib.Path)
    parser.add_argument("--cost", type=int, nargs=len(MANY), metavar=("TOPICS", "GROUPS", "TOPICS_OF_GROUP"))
    options = parser.parse_args()
    if options.shots:
        options.shots.mkdir(parents=True, exist_ok=True)
    with e2e.temporary_folder() as folder:
        group = Brokers(folder, SETTINGS)
        try:
            group.start()
            if options.cost:
                costs(checks, group, *options.cost)
                return
            look_at_all(checks, group, options.shots)
        finally:
            group.stop()


def lead_in_turn(group):
    """Lets another broker lead for a moment, so that pages have an election to show."""
    leader = group.await_leader()
    other = next(name for name in group.all_nodes if name != leader)
    for name in (other, leader):
        address = group.nodes()[group.await_leader()]["httpAddress"]
        command = [e2e.binary(), "admin", "transfer", "--to", name, "--address", address]

        def is_done(command=command, name=name):
            subprocess.run(command, capture_output=True, timeout=60, check=False)
            return group.leader() == name

        e2e.await_that(f"{name} to lead", e2e.LEADER_TIMEOUT, is_done)


def look_at_all(checks, group, shots):
    """Runs everything except --cost."""
    consumers = fill(group)
    with e2e.loads(e2e.Load(group, "traffic", rate=300)):
        lead_in_turn(group)
        leader = group.await_leader()
        # This follower is changed below, so it must not be the read-only one.
        follower = next(name for name in group.all_nodes if name not in (leader, READ_ONLY))
        for name in (leader, follower):
            visitor = Visitor(group.nodes()[name]["httpAddress"])
            contents(checks, group, visitor)
            walk(checks, visitor, name)
        walk_in_browser(checks, visitor, shots)
        changes(checks, group, visitor)
        members(checks, group, visitor)
    if e2e.CHECKS_SPEED:
        costs(checks, group, *MANY)
    checks.check(all(consumer.is_alive() for consumer in consumers), "no consumer was disturbed")
    crowd(checks, group)
    failover(checks, group)


if __name__ == "__main__":
    e2e.main(run)
