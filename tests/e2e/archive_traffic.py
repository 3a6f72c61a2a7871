"""Clients that use every kind of message at once, and the ledger of what they were told. For `archive_load.py`."""

import collections
import contextlib
import dataclasses
import itertools
import json
import math
import random
import struct
import threading
import zlib

import pops
import remoting
from pops import now_ms
from transactions import COMMIT, END_TRANSACTION, ROLL_BACK

SEND_BACK, DELETE_GROUP, DELETE_TOPIC = 36, 207, 215

QUEUES = 2
PLAIN, BATCHES, DELAYED, TIMED, TRANSACTED, POPPED, ORDERED = TOPICS = (
    "plain",
    "batches",
    "delayed",
    "timed",
    "transacted",
    "popped",
    "ordered",
)
PULLERS, PRODUCERS = "e2e_pullers", "e2e_producers"
RETRIES, DEAD_LETTERS, POP_DEAD_LETTERS = f"%RETRY%{PULLERS}", f"%DLQ%{PULLERS}", f"%DLQ%{pops.GROUP}"
# The names of topics, groups and users that come and go start with this.
PASSING = "passing_"
DELAY_LEVELS = "1s 2s 3s"
# Unit: ms.
INVISIBLE = 700
WAIT_MAX = 3000

FAILURES = (OSError, remoting.Failed, ValueError)


@dataclasses.dataclass
class Call:
    """A request that writes to the log. It took effect between its two times, or perhaps never if it has no end."""

    begin_ms: int
    end_ms: float = math.inf
    # The (queue id, queue offset) of a message that went straight to its queue.
    place: tuple[int, int] | None = None

    def is_answered(self):
        return self.end_ms != math.inf


@dataclasses.dataclass
class Transaction:
    half: Call
    physical: int
    # COMMIT or ROLL_BACK, once an end has been tried.
    decision: int | None = None
    end: Call | None = None


class Ledger:
    """What the clients asked for, and when."""

    def __init__(self):
        # By topic and key: the call after which the message is in the topic, at once or when it is due.
        self.sent = collections.defaultdict(dict)
        # Timers that are not due while the script runs.
        self.distant = []
        self.transactions = {}
        # By key. An acknowledgement that may have come after the invisible time has no end.
        self.acks = collections.defaultdict(list)
        # By queue of PLAIN: (call, offset).
        self.commits = collections.defaultdict(list)
        # By (kind, name).
        self.created, self.deleted = {}, {}


@dataclasses.dataclass(frozen=True)
class Record:
    """A message as a pull returns it."""

    queue_id: int
    offset: int
    physical: int
    key: int
    body_crc: int


def records(content):
    """Decodes stored messages, and yields each with its topic."""
    at = 0
    while at < len(content):
        size, queue_id, offset, physical = struct.unpack_from(">I8xI4xQQ", content, at)
        (length,) = struct.unpack_from(">I", content, at + 84)
        body = content[at + 88 : at + 88 + length]
        tail = content[at + 88 + length : at + size]
        key = tail[tail.index(b"UNIQ_KEY\x01") + 9 :][:32]
        yield tail[1 : 1 + tail[0]].decode(), Record(queue_id, offset, physical, int(key, 16), zlib.crc32(body))
        at += size


def prepare(address):
    for topic in TOPICS:
        remoting.create_topic(address, topic, QUEUES)
    remoting.create_group(address, PULLERS)
    group = {"groupName": pops.GROUP, "retryMaxTimes": 2}
    remoting.ask(address, remoting.CREATE_GROUP, body=json.dumps(group).encode())


class Client(threading.Thread):
    """Repeats `step`, at the next broker after a failure."""

    PAUSE = 0.02

    def __init__(self, traffic):
        super().__init__(daemon=True, name=type(self).__name__)
        self.traffic, self.ledger = traffic, traffic.ledger
        self.client = remoting.Client(traffic.addresses)
        self.random = random.Random(f"{traffic.seed} {self.name}")

    def run(self):
        while not self.traffic.stopping.wait(self.PAUSE):
            with contextlib.suppress(*FAILURES):
                self.step()

    def ask(self, call, code, fields, body=b""):
        header, _ = self.client.call(code, fields, body)
        if header["code"] != remoting.SUCCESS:
            self.client.next_replica()
            raise remoting.Failed(f"answer {header['code']} to {code}: {header.get('remark')}")
        call.end_ms = now_ms()
        return header.get("extFields")

    def send(self, call, topic, key, properties="", size=64, **other):
        fields = remoting.send_fields(topic, f"UNIQ_KEY\x01{key:032X}\x02{properties}", queueId=key % QUEUES, **other)
        return self.ask(call, remoting.SEND_MESSAGE, fields, self.random.randbytes(size))

    def send_new(self, topic, properties="", size=64):
        key = next(self.traffic.keys)
        call = self.ledger.sent[topic][key] = Call(now_ms())
        answer = self.send(call, topic, key, properties, size)
        if topic not in (DELAYED, TIMED):
            call.place = int(answer["queueId"]), int(answer["queueOffset"])


class Plain(Client):
    """Fills about one segment of 1 MiB a second."""

    PAUSE = 0.01

    def step(self):
        self.send_new(PLAIN, "TAGS\x01a\x02", self.random.randrange(1, 24 << 10))


class Batches(Client):
    PAUSE = 0.05

    def step(self):
        keys = [next(self.traffic.keys) for _ in range(self.random.randint(2, 8))]
        body = b""
        for key in keys:
            content, properties = self.random.randbytes(100), f"UNIQ_KEY\x01{key:032X}\x02".encode()
            rest = struct.pack(">12xI", len(content)) + content + struct.pack(">H", len(properties)) + properties
            body += struct.pack(">I", 4 + len(rest)) + rest
        call = Call(now_ms())
        self.ledger.sent[BATCHES].update(dict.fromkeys(keys, call))
        fields = remoting.send_fields(BATCHES, "", batch="true", queueId=keys[0] % QUEUES)
        answer = self.ask(call, remoting.SEND_MESSAGE, fields, body)
        for offset, key in enumerate(keys, int(answer["queueOffset"])):
            self.ledger.sent[BATCHES][key] = dataclasses.replace(call, place=(int(answer["queueId"]), offset))


class Waiting(Client):
    PAUSE = 0.04

    def step(self):
        self.send_new(DELAYED, f"DELAY\x01{self.random.randint(1, 2)}\x02")
        self.send_new(TIMED, f"TIMER_DELIVER_MS\x01{now_ms() + self.random.randrange(100, WAIT_MAX)}\x02")

    def send_distant(self):
        self.ledger.distant.append(call := Call(now_ms()))
        self.send(call, TIMED, next(self.traffic.keys), "TIMER_DELAY_SEC\x0186400\x02")


class Transactions(Client):
    """Commits or rolls back at once, later, or never."""

    PAUSE = 0.04

    def __init__(self, traffic):
        super().__init__(traffic)
        # By key: when to end it, and the fields that name it.
        self.open = {}

    def step(self):
        key, call = next(self.traffic.keys), Call(now_ms())
        transaction = self.ledger.transactions[key] = Transaction(call, -1)
        properties = f"TRAN_MSG\x01true\x02PGROUP\x01{PRODUCERS}\x02"
        answer = self.send(call, TRANSACTED, key, properties, sysFlag=4, producerGroup=PRODUCERS)
        transaction.physical = remoting.read_id(answer["msgId"])[1]
        fields = {
            "topic": TRANSACTED,
            "producerGroup": PRODUCERS,
            "tranStateTableOffset": answer["queueOffset"],
            "commitLogOffset": transaction.physical,
            "msgId": f"{key:032X}",
            "transactionId": f"{key:032X}",
        }
        if self.random.random() < 0.9:
            self.open[key] = now_ms() + self.random.choice((0, self.random.randrange(WAIT_MAX))), fields
        for key in [key for key, (due_ms, _) in self.open.items() if due_ms <= now_ms()]:
            transaction = self.ledger.transactions[key]
            transaction.decision, transaction.end = self.random.choice((COMMIT, ROLL_BACK)), Call(now_ms())
            fields = {**self.open.pop(key)[1], "commitOrRollback": transaction.decision}
            self.ask(transaction.end, END_TRANSACTION, fields)


class Pops(Client):
    """Acknowledges at the first delivery, at a later one, or never, which makes a dead letter."""

    PAUSE = 0.04

    def step(self):
        self.send_new(POPPED)
        for message in pops.pop(self.client, POPPED, invisibleTime=INVISIBLE):
            if message.times >= message.key % 5:
                self.ack(message)

    def ack(self, message):
        self.ledger.acks[message.key].append(call := Call(now_ms()))
        self.ask(call, pops.ACK_MESSAGE, message.fields())
        if call.end_ms >= message.deadline():
            call.end_ms = math.inf


class OrderedPops(Pops):
    """Now and then leaves a batch unfinished, which blocks its queue."""

    def step(self):
        attempt = next(self.traffic.keys)
        for message in pops.pop(self.client, ORDERED, order="true", attemptId=attempt, invisibleTime=INVISIBLE):
            if self.random.random() < 0.05:
                break
            self.ack(message)
        self.send_new(ORDERED, "__SHARDINGKEY\x01shard\x02")


class Puller(Client):
    """Consumes PLAIN, commits its offsets, and sends some messages back for a retry or as dead letters."""

    PAUSE = 0.05

    def __init__(self, traffic):
        super().__init__(traffic)
        self.offsets = [0] * QUEUES

    def step(self):
        queue_id = self.random.randrange(QUEUES)
        queue = {"consumerGroup": PULLERS, "topic": PLAIN, "queueId": queue_id}
        fields = {**queue, "queueOffset": self.offsets[queue_id], "maxMsgNums": 32, "sysFlag": 4, "commitOffset": 0}
        fields |= {"suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0, "expressionType": "TAG"}
        header, body = self.client.call(remoting.PULL_MESSAGE, fields)
        offset = int(header.get("extFields", {}).get("nextBeginOffset", 0))
        if offset <= self.offsets[queue_id]:
            return
        self.offsets[queue_id] = offset
        for _, record in itertools.islice(records(body), 1):
            topic, level = self.random.choice(((RETRIES, 1), (RETRIES, 2), (DEAD_LETTERS, -1)))
            call = self.ledger.sent[topic][record.key] = Call(now_ms())
            back = {"offset": record.physical, "group": PULLERS, "delayLevel": level, "originTopic": PLAIN}
            self.ask(call, SEND_BACK, back)
        self.ledger.commits[queue_id].append((call := Call(now_ms()), offset))
        self.ask(call, remoting.UPDATE_CONSUMER_OFFSET, {**queue, "commitOffset": offset})


class Administrator(Client):
    """Creates topics, groups and users, and deletes most of them again."""

    PAUSE = 0.1

    def __init__(self, traffic):
        super().__init__(traffic)
        self.existing = []

    def step(self):
        if self.random.random() < len(self.existing) / 20:
            self.delete(*self.existing.pop(self.random.randrange(len(self.existing))))
        else:
            self.create(self.random.choice(("topic", "group", "user")), f"{PASSING}{next(self.traffic.keys)}")

    def create(self, kind, name):
        call = self.ledger.created[kind, name] = Call(now_ms())
        if kind == "topic":
            fields = {"topic": name, "readQueueNums": QUEUES, "writeQueueNums": QUEUES, "perm": 6}
            fields |= {"defaultTopic": "TBW102", "topicFilterType": "SINGLE_TAG", "order": "false"}
            self.ask(call, remoting.CREATE_TOPIC, fields)
            self.send_new(name)
        elif kind == "group":
            self.ask(call, remoting.CREATE_GROUP, {}, json.dumps({"groupName": name}).encode())
        else:
            user = {"username": name, "password": f"secret-of-{name}", "userType": "Normal"}
            self.ask(call, remoting.CREATE_USER, {"username": name}, json.dumps(user).encode())
        self.existing.append((kind, name))

    def delete(self, kind, name):
        code, field = {
            "topic": (DELETE_TOPIC, "topic"),
            "group": (DELETE_GROUP, "groupName"),
            "user": (remoting.DELETE_USER, "username"),
        }[kind]
        call = self.ledger.deleted[kind, name] = Call(now_ms())
        self.ask(call, code, {field: name})


class Traffic:
    """Runs all clients, as a context manager."""

    def __init__(self, addresses, seed):
        self.addresses, self.seed = addresses, seed
        self.ledger = Ledger()
        self.keys = itertools.count(1)
        self.stopping = threading.Event()
        kinds = (Plain, Batches, Waiting, Transactions, Pops, OrderedPops, Puller, Administrator)
        self.clients = [kind(self) for kind in kinds]

    def __enter__(self):
        for client in self.clients:
            client.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for client in self.clients:
            client.join()

    def acknowledged_since(self, time_ms):
        """Returns how many plain sends that began at this time or later have been acknowledged."""
        calls = reversed(list(self.ledger.sent[PLAIN].values()))
        return sum(call.is_answered() for call in itertools.takewhile(lambda call: call.begin_ms >= time_ms, calls))
