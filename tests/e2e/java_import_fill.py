"""Fills RocketMQ with every kind of message, notes what it holds and what it still owes, and kills it."""

import dataclasses
import json
import time

import remoting
from java_import_sites import TIMEOUT, Steps, ask_table, eventually, table, use_pops
from pops import now_ms

DELETE_TOPIC, GET_ALL_GROUPS, GET_ALL_REQUEST_MODES = 215, 201, 402
PULLERS, POPPERS = "pullers", "poppers"
RETRIES, DEAD_LETTERS = f"%RETRY%{PULLERS}", f"%DLQ%{PULLERS}"
# Waits that end just after the kill, and not during the test. Unit: ms.
SOON, DISTANT = 20_000, 2 * 3600_000
DELAY_LEVELS = {"messageDelayLevel": "1s 20s 2h"}
SETTINGS = {
    **DELAY_LEVELS,
    "recallMessageEnable": "true",
    "flushConsumerOffsetInterval": 300,
    # RocketMQ appends a copy of a waiting timer every few seconds instead of every two days.
    "timerRollWindowSlot": 4,
}


@dataclasses.dataclass
class Ledger:
    """What RocketMQ had. It can be stored as JSON."""

    stores: list = dataclasses.field(default_factory=list)
    # By name: topic, queue id and queue offset, as acknowledged.
    acknowledged: dict = dataclasses.field(default_factory=dict)
    # By topic and queue id: the messages, as the client has pulled them.
    queues: dict = dataclasses.field(default_factory=dict)
    # What must still be delivered, by name: the topic, and the time before which it must not.
    owed: dict = dataclasses.field(default_factory=dict)
    # By the name of the report's field: how much is pending.
    pending: dict = dataclasses.field(default_factory=dict)
    # By name: topic and receipt of the popped messages that stay invisible.
    receipts: dict = dataclasses.field(default_factory=dict)
    # By name: the topic of those that a pop must still return.
    poppable: dict = dataclasses.field(default_factory=dict)
    # RocketMQ's answers.
    topics: dict = dataclasses.field(default_factory=dict)
    groups: dict = dataclasses.field(default_factory=dict)
    offsets: dict = dataclasses.field(default_factory=dict)
    modes: dict = dataclasses.field(default_factory=dict)


class Filler:
    def __init__(self, old, release, steps):
        self.old, self.steps = old, steps
        self.has_timers = self.has_pops = self.has_batch_queues = release == "5.5"
        # DLedger has stored batches since 4.8.
        self.has_batches = release != "4.7"
        kinds = ("delayedMessages", "timerMessages", "openTransactions", "poppedMessages")
        self.ledger = Ledger(pending=dict.fromkeys(kinds, 0))
        self.topics = {}
        self.await_leader()

    def await_leader(self, besides=()):
        self.leader = self.old.await_leader(besides)
        # For up to five seconds, a new DLedger leader forgets the offsets of what it pops.
        self.pops_from = time.monotonic() + 5.5

    @property
    def address(self):
        return self.old.address(self.leader)

    def create(self, topic, queues, **other):
        eventually(f"the creation of {topic}", lambda: not remoting.create_topic(self.address, topic, queues, **other))
        self.topics[topic] = queues
        self.steps.await_route(topic, queues, self.address)

    def prepare(self):
        """Followers copy these settings only now and then, so each leader gets them."""
        for topic, queues in {"plain": 3, "waiting": 1, "transacted": 1}.items():
            self.create(topic, queues)
        for group in ({"groupName": PULLERS, "retryMaxTimes": 7}, {"groupName": POPPERS, "retryMaxTimes": 9}):
            remoting.ask(self.address, remoting.CREATE_GROUP, body=json.dumps(group).encode(), timeout=TIMEOUT)

    def send(self, topic, queue_id, name, size=100):
        self.ledger.acknowledged[name] = (
            topic,
            queue_id,
            self.steps("send", topic, queue_id, name, size, 0, 0)["offset"],
        )

    def batch(self, topic, queue_id, prefix):
        names = [f"{prefix}-{number}" for number in range(5)]
        for offset, name in enumerate(names, self.steps("batch", topic, queue_id, *names)["offset"]):
            self.ledger.acknowledged[name] = topic, queue_id, offset

    def read(self, topic, queue_id=0):
        return self.steps("read", topic, queue_id)

    def await_names(self, topic, *names):
        eventually(f"{names} in {topic}", lambda: set(names) <= {message["name"] for message in self.read(topic)})

    def plain(self, part):
        """Fills more than a log file. Queue 2 stays empty."""
        for number in range(120):
            self.send("plain", number % 2, f"plain-{part}-{number}", 40_000 if number % 4 == 0 else 100)
        for number in range(4 * self.has_batches):
            self.batch("plain", number % 2, f"batch-{part}-{number}")

    def wait_long(self, part):
        self.steps("send", "waiting", 0, f"distant-delay-{part}", 100, 3, 0)
        self.ledger.pending["delayedMessages"] += 1
        self.steps("transact", "transacted", f"open-{part}", "UNKNOW")
        self.ledger.pending["openTransactions"] += 1
        self.ledger.owed[f"open-{part}"] = "transacted", 0
        if self.has_timers:
            self.steps("send", "waiting", 0, f"distant-timer-{part}", 100, 0, DISTANT)
            self.ledger.pending["timerMessages"] += 1

    def change_leader(self):
        """The old leader stays down, so its folder is behind the others."""
        self.old.kill(self.leader)
        self.await_leader(besides=[self.leader])
        self.prepare()

    def odd_topics(self):
        for topic in ("deleted", "recreated"):
            self.create(topic, 2)
            for number in range(6):
                self.steps("send", topic, number % 2, f"{topic}-former-{number}", 100, 0, 0)
            eventually(f"the messages of {topic}", lambda topic=topic: len(self.read(topic, 1)) == 3)
            remoting.ask(self.address, DELETE_TOPIC, {"topic": topic}, timeout=TIMEOUT)
            del self.topics[topic]
        self.create("recreated", 2)
        self.send("recreated", 0, "recreated")
        if self.has_batch_queues:
            self.create("batched", 1, attributes="+queue.type=BatchCQ")
            for number in range(6):
                self.batch("batched", 0, f"inner-{number}")
            self.send("batched", 0, "between-batches")

    def begin_short_waits(self):
        self.steps("transact", "transacted", "rolled-back", "ROLLBACK_MESSAGE")
        self.steps("send", "waiting", 0, "delivered-delay", 100, 1, 0)
        for offset, level in ((0, 1), (1, -1), (2, 3)):
            self.steps("send-back", "plain", 0, offset, level)
        self.ledger.pending["delayedMessages"] += 1
        if self.has_timers:
            self.steps("send", "waiting", 0, "delivered-timer", 100, 0, 2000)
            self.steps(
                "recall", "waiting", self.steps("send", "waiting", 0, "recalled-long", 100, 0, DISTANT)["handle"]
            )
        if self.has_pops:
            for topic, count in (("popped", 12), ("revived", 3)):
                self.create(topic, 1)
                use_pops(self.address, topic, POPPERS)
                for number in range(count):
                    self.send(topic, 0, f"{topic}-{number}")
                self.await_names(topic, f"{topic}-{count - 1}")
            self.steps("ack", "revived", POPPERS, self.pop("revived", 3, 3000)["revived-0"])

    def pop(self, topic, count, invisible_ms):
        time.sleep(max(0, self.pops_from - time.monotonic()))
        popped = dict(eventually(f"a pop of {topic}", lambda: self.steps("pop", topic, POPPERS, count, invisible_ms)))
        assert len(popped) == count, popped
        return popped

    def end_short_waits(self):
        self.await_names("waiting", "delivered-delay", *["delivered-timer"] * self.has_timers)
        # Some releases make dead letters unreadable.
        for topic in (RETRIES, DEAD_LETTERS):
            self.create(topic, 1)
            eventually(f"a message in {topic}", lambda topic=topic: self.read(topic))
        # A rollback leaves no other trace.
        eventually("the rollback", lambda: remoting.queue_bounds(self.address, "RMQ_SYS_TRANS_OP_HALF_TOPIC", 0)[1])
        if self.has_pops:
            retries = f"%RETRY%{POPPERS}_revived"
            eventually("the revived messages", lambda: remoting.queue_bounds(self.address, retries, 0)[1] >= 2)
            self.topics[retries] = 1

    def hold_pops(self):
        """Of eight messages that are popped together, three are acknowledged and one gets a new receipt."""
        receipts = self.pop("popped", 8, DISTANT)
        for number in (0, 3, 7):
            self.steps("ack", "popped", POPPERS, receipts.pop(f"popped-{number}"))
        receipts["popped-2"] = self.steps("change", "popped", POPPERS, receipts["popped-2"], DISTANT)
        self.ledger.receipts = {name: ("popped", receipt) for name, receipt in receipts.items()}
        ((name, receipt),) = self.pop("revived", 1, DISTANT).items()
        self.ledger.receipts[name] = "revived", receipt
        self.ledger.poppable = dict.fromkeys({"revived-1", "revived-2"} - {name}, "revived")
        self.ledger.pending["poppedMessages"] += len(self.ledger.receipts)

    def wait_until_after_the_kill(self):
        ledger, due = self.ledger, now_ms() + SOON
        self.steps("send", "waiting", 0, "soon-delay", 100, 2, 0)
        self.steps("send-back", "plain", 0, 3, 2)
        ledger.owed |= {"soon-delay": ("waiting", due), ledger.queues["plain"][0][3]["name"]: (RETRIES, due)}
        ledger.pending["delayedMessages"] += 2
        if self.has_timers:
            self.steps("recall", "waiting", self.steps("send", "waiting", 0, "recalled", 100, 0, SOON - 2000)["handle"])
            self.steps("send", "waiting", 0, "soon-timer", 100, 0, SOON)
            # RocketMQ rounds the time down to its precision.
            ledger.owed["soon-timer"] = "waiting", due - 1000
            ledger.pending["timerMessages"] += 1
        if self.has_pops:
            self.steps("ack", "popped", POPPERS, self.pop("popped", 3, SOON)["popped-9"])
            ledger.poppable |= {f"popped-{number}": "popped" for number in (8, 10, 11)}
            ledger.pending["poppedMessages"] += 2

    def await_saved_offsets(self, wanted):
        """RocketMQ saves consumer offsets only now and then."""

        def saved():
            text = (self.old.store(self.leader) / "config/consumerOffset.json").read_text()
            offsets = table(text)["offsetTable"] if text.endswith("}") else {}
            return all(offsets.get(key, {}).items() >= queues.items() for key, queues in wanted.items())

        eventually(f"RocketMQ to save {wanted}", saved)
        self.ledger.offsets |= wanted

    def note_state(self):
        ledger = self.ledger
        ledger.queues = {
            topic: [eventually(topic, lambda t=topic, q=queue: [self.read(t, q)])[0] for queue in range(count)]
            for topic, count in self.topics.items()
        }
        ledger.topics = ask_table(self.address, remoting.GET_ALL_TOPICS)["topicConfigTable"]
        ledger.groups = ask_table(self.address, GET_ALL_GROUPS)["subscriptionGroupTable"]
        if self.has_pops:
            ledger.modes = ask_table(self.address, GET_ALL_REQUEST_MODES)["messageRequestModeMap"]

    def fill(self):
        self.prepare()
        self.plain(1)
        self.wait_long(1)
        if len(self.old.stores()) > 1:
            self.change_leader()
        self.begin_short_waits()
        self.wait_long(2)
        self.plain(2)
        # First: when a topic is deleted, 4.7 also drops the queue of its rollbacks.
        self.end_short_waits()
        self.odd_topics()
        for queue_id, offset in ((0, 17), (1, 60)):
            remoting.commit_offset(self.address, PULLERS, "plain", queue_id, offset)
        self.await_saved_offsets({f"plain@{PULLERS}": {"0": 17, "1": 60}})
        if self.has_pops:
            self.hold_pops()
        self.steps("transact", "transacted", "committed", "COMMIT_MESSAGE")
        self.await_names("transacted", "committed")
        self.note_state()
        self.wait_until_after_the_kill()
        if self.has_pops:
            self.await_saved_offsets({f"popped@{POPPERS}": {"0": 11}, f"revived@{POPPERS}": {"0": 3}})


def fill(old, release, while_running, at_the_end=lambda _: None):
    """Returns the ledger of a group that was started, filled and killed."""
    old.start()
    while_running(old)
    with Steps(old.folder, old.name_server(), PULLERS) as steps:
        filler = Filler(old, release, steps)
        first = filler.leader
        filler.fill()
        at_the_end(old)
        old.kill_all()
    # The first leader's folder, which is behind, comes first, and the last leader's last.
    places = {old.store(first): -1, old.store(filler.leader): 1}
    filler.ledger.stores = [str(store) for store in sorted(old.stores(), key=lambda store: places.get(store, 0))]
    return filler.ledger
