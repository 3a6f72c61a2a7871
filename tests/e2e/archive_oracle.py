"""Judges a restored broker by the original's own log and by the ledger of its clients. Neither comes from the archive.
For `archive_load.py`."""

import collections
import contextlib
import dataclasses
import json
import math
import subprocess

import archive_traffic as traffic
import cluster as e2e
import log_files
import pops
import remoting
import transactions
from archive_traffic import ORDERED, POPPED, TRANSACTED

GET_ALL_GROUPS = 201
# The restored broker may add messages to these topics by itself.
GROWING = {traffic.DELAYED, traffic.TIMED, TRANSACTED, traffic.RETRIES, traffic.POP_DEAD_LETTERS}
POP_RETRIES = f"%RETRY%{pops.GROUP}_{POPPED}"
# Timeout for the delivery of everything that was pending. Unit: seconds.
DELIVERY_TIMEOUT = 60


def log_tool(command, data_dir, output):
    arguments = [e2e.binary(), "log", command, f"{data_dir}/store", "--output", output]
    done = subprocess.run(arguments, capture_output=True, timeout=300, check=False)
    if done.returncode != 0:
        raise e2e.Broken(f"raftmq log {command}: {done.stderr.decode()}")
    return done.stdout


@dataclasses.dataclass(frozen=True)
class Cut:
    """A boundary in the original's log, with the store times of the entries on both sides."""

    end: int
    last_ms: int
    next_ms: float

    def has(self, call):
        """Whether a call certainly took effect before the boundary."""
        return call is not None and call.end_ms < self.next_ms

    def lacks(self, call):
        """Whether it certainly did not."""
        return call is None or call.begin_ms > self.last_ms


class Original:
    """The log of a stopped member that has never purged it."""

    def __init__(self, data_dir):
        self.bytes = {address: entry for _, address, entry in log_files.Log(data_dir).entries()}
        self.entries = [json.loads(line) for line in log_tool("dump", data_dir, "json").splitlines()]
        if self.entries[0]["physicalOffset"] != 0:
            raise e2e.Broken(f"the log in {data_dir} was purged")
        self.messages = collections.defaultdict(list)
        for topic, record in traffic.records(log_tool("export", data_dir, "rocketmq")):
            self.messages[topic].append(record)

    def cut_before(self, is_beyond):
        """Returns the boundary before the first entry for which the predicate holds."""
        count = next((number for number, entry in enumerate(self.entries) if is_beyond(entry)), len(self.entries))
        times = [entry.get("storeTimestamp") for entry in self.entries]
        last = self.entries[count - 1]
        last_ms = max(filter(None, times[:count]), default=0)
        return Cut(last["physicalOffset"] + last["bytes"], last_ms, min(filter(None, times[count:]), default=math.inf))

    def cut_at_time(self, time_ms):
        return self.cut_before(lambda entry: entry.get("storeTimestamp", 0) > time_ms)

    def cut_at_offset(self, physical):
        return self.cut_before(lambda entry: entry["physicalOffset"] + entry["bytes"] > physical)

    def log_differences(self, data_dir, start, end):
        """Compares the log files of a restored folder, byte by byte."""
        found = {address: entry for _, address, entry in log_files.Log(data_dir).entries() if address < end}
        wanted = {address: entry for address, entry in self.bytes.items() if start <= address < end}
        differing = sorted(address for address in found | wanted if found.get(address) != wanted.get(address))
        return [f"{len(differing)} entries differ, the first at {differing[:3]}"] if differing else []


class Comparison:
    """Compares a running broker, whose restored log reaches from `start` to a cut, through the protocol.

    `floor` is how far some member of the original had purged its log by then. Retention spares neither half messages
    nor popped ones when an administrator asks for a cleanup, so those below it may be gone.
    """

    def __init__(self, original, ledger, broker, start, cut, floor):
        self.original, self.ledger, self.broker = original, ledger, broker
        self.start, self.cut, self.floor = start, cut, floor
        self.address = broker.all_nodes["n1"]["address"]
        self.problems = []
        # What was compared, and what was pending, by kind.
        self.counts = collections.Counter()

    def run(self):
        self.compare_names()
        self.compare_offsets()
        self.finish_transactions()
        self.finish_pops(POPPED)
        self.finish_pops(ORDERED)
        self.await_timers()
        for topic in sorted(self.topics()):
            self.compare_topic(topic)

    def expect_none(self, what, found):
        if found := sorted(found):
            self.problems.append(f"{len(found)} {what}, such as {found[:3]}")

    def ask_json(self, code):
        return json.loads(remoting.ask(self.address, code)[1] or "[]")

    def topics(self):
        """Returns the clients' topics that the broker has."""
        names = self.ask_json(remoting.GET_ALL_TOPICS)["topicConfigTable"]
        own = {*traffic.TOPICS, *GROWING, traffic.DEAD_LETTERS, POP_RETRIES}
        return {name for name in names if name in own or name.startswith(traffic.PASSING)}

    def before_cut(self, topic):
        return [record for record in self.original.messages[topic] if record.physical < self.cut.end]

    def metric(self, name):
        return self.broker.metric("n1", f"raftmq_{name}")

    def wait(self, what, condition):
        try:
            e2e.await_that(what, DELIVERY_TIMEOUT, condition)
        except e2e.Broken as error:
            self.problems.append(str(error))

    def compare_names(self):
        found = {("topic", name) for name in self.topics()}
        found |= {("group", name) for name in self.ask_json(GET_ALL_GROUPS)["subscriptionGroupTable"]}
        found |= {("user", user["username"]) for user in self.ask_json(remoting.LIST_USERS)}
        cut, deleted = self.cut, self.ledger.deleted
        wanted = {name for name, call in self.ledger.created.items() if cut.has(call) and cut.lacks(deleted.get(name))}
        gone = {name for name, call in self.ledger.created.items() if cut.lacks(call) or cut.has(deleted.get(name))}
        stored = {topic for topic in self.original.messages if self.before_cut(topic)}
        wanted |= {("topic", topic) for topic in {*traffic.TOPICS, *stored} if not topic.startswith(traffic.PASSING)}
        self.expect_none("names are missing", wanted - found)
        self.expect_none("names were deleted, or created later", gone & found)
        self.counts.update(f"{kind}s" for kind, name in wanted if name.startswith(traffic.PASSING))
        self.counts["deleted names"] += sum(map(cut.has, deleted.values()))

    def compare_offsets(self):
        for queue_id, commits in self.ledger.commits.items():
            sure = max((offset for call, offset in commits if self.cut.has(call)), default=None)
            # A commit without an answer may have overtaken later ones, or not have been made.
            unsure = {offset for call, offset in commits if not self.cut.has(call) and not self.cut.lacks(call)}
            queue = {"consumerGroup": traffic.PULLERS, "topic": traffic.PLAIN, "queueId": queue_id}
            with remoting.Connection(self.address) as connection:
                header, _ = connection.call(remoting.QUERY_CONSUMER_OFFSET, {**queue, "setZeroIfNotFound": "false"})
            found = None if header["code"] == remoting.QUERY_NOT_FOUND else int(header["extFields"]["offset"])
            if found not in {sure, *unsure}:
                self.problems.append(f"the consumer offset of queue {queue_id} is {found}, not {sure}")
            self.counts["consumer offsets"] += sure is not None

    def finish_transactions(self):
        """Commits whatever the broker asks about."""
        cut, committed = self.cut, {record.key for record in self.before_cut(TRANSACTED)}
        open_keys, closed = set(), set(committed)
        for key, one in self.ledger.transactions.items():
            is_rolled_back = one.decision == transactions.ROLL_BACK
            if cut.lacks(one.half) or one.physical >= cut.end or is_rolled_back and cut.has(one.end):
                closed.add(key)
            elif one.physical >= self.floor and key not in committed and (not is_rolled_back or cut.lacks(one.end)):
                open_keys.add(key)
        producer = transactions.Producer(self.address, traffic.PRODUCERS, lambda _: transactions.COMMIT)
        with contextlib.closing(producer):
            self.wait("the checks of open transactions", lambda: open_keys <= set(producer.asked))
            self.wait("the end of all transactions", lambda: self.metric("transactions_pending") == 0)
        added = collections.Counter(record.key for record in self.read(TRANSACTED) if record.physical >= cut.end)
        self.expect_none("open transactions were not delivered once", (key for key in open_keys if added[key] != 1))
        self.expect_none("ended or later transactions came up", closed & {*producer.asked, *added})
        self.counts["open transactions"] += len(open_keys)

    def finish_pops(self, topic):
        """Pops and acknowledges everything."""
        cut, acks = self.cut, self.ledger.acks
        # The address of the newest copy of each message.
        stored = {record.key: record.physical for record in self.before_cut(topic)}
        stored |= {record.key: record.physical for record in self.before_cut(POP_RETRIES) if record.key in stored}
        done = {key for key in stored if any(map(cut.has, acks[key]))}
        done |= {record.key for record in self.before_cut(traffic.POP_DEAD_LETTERS)}
        wanted = {key for key, at in stored.items() if at >= self.floor and all(map(cut.lacks, acks[key]))} - done
        client, received = remoting.Client([self.address]), []

        def missing():
            dead = {record.key for record in self.read(traffic.POP_DEAD_LETTERS)}
            return wanted - dead - {message.key for message in received}

        def is_drained():
            order = {"order": "true", "attemptId": f"restored {len(received)}"} if topic == ORDERED else {}
            messages = pops.pop(client, topic, invisibleTime=60_000, **order)
            received.extend(messages)
            codes = [pops.ack(client, message) for message in messages]
            self.expect_none("acknowledgements were refused", filter(None, codes))
            return not messages and not missing()

        self.wait(f"the unacknowledged messages of {topic}", is_drained)
        client.next_replica()
        keys = collections.Counter(message.key for message in received)
        self.expect_none(f"unacknowledged messages of {topic} did not come", missing())
        self.expect_none(f"messages of {topic} came twice", (key for key, count in keys.items() if count > 1))
        self.expect_none(f"acknowledged messages of {topic} came again", done & keys.keys())
        self.expect_none(f"later messages of {topic} came", keys.keys() - stored.keys())
        for queue_id in range(traffic.QUEUES) if topic == ORDERED else ():
            offsets = [message.offset for message in received if message.queue_id == queue_id]
            if offsets != sorted(offsets):
                self.problems.append(f"queue {queue_id} of {topic} came in the order {offsets}")
        self.counts[f"unacknowledged in {topic}"] += len(wanted)

    def await_timers(self):
        least = sum(map(self.cut.has, self.ledger.distant))
        most = sum(not self.cut.lacks(call) for call in self.ledger.distant)

        def is_delivered():
            topics = (traffic.DELAYED, traffic.TIMED, traffic.RETRIES)
            return not any(self.promised(topic) - {record.key for record in self.read(topic)} for topic in topics)

        self.wait("the waiting messages", is_delivered)
        self.wait(f"{least} timers of tomorrow to be left", lambda: least <= self.metric("timers_waiting") <= most)
        self.counts["timers of tomorrow"] += least

    def promised(self, topic):
        """Returns the keys that were accepted for a topic before the cut, except those that have been purged."""
        purged = {record.key for record in self.original.messages[topic] if record.physical < self.start}
        return {key for key, call in self.ledger.sent[topic].items() if self.cut.has(call)} - purged

    def read(self, topic):
        """Pulls a whole topic."""
        found = []
        with remoting.Connection(self.address, 30) as connection:
            for queue_id in range(traffic.QUEUES):
                offset = remoting.queue_bounds(self.address, topic, queue_id)[0]
                while (answer := remoting.pull(connection, topic, queue_id, offset))[0] == remoting.SUCCESS:
                    found += [record for _, record in traffic.records(answer[1])]
                    offset = found[-1].offset + 1
        return found

    def compare_topic(self, topic):
        cut, found, before = self.cut, self.read(topic), self.before_cut(topic)
        old = {record for record in found if record.physical < cut.end}
        new = [record for record in found if record.physical >= cut.end]
        # Dead letters outlive their segments, and so does whatever a group was owed at the purge.
        wanted = {record for record in before if record.physical >= self.start or topic.startswith("%DLQ%")}
        wanted |= old & set(before)
        self.expect_none(f"messages of {topic} differ from the original's", map(dataclasses.astuple, old ^ wanted))
        if topic not in (*GROWING, POP_RETRIES):
            self.expect_none(f"messages were added to {topic}", (record.key for record in new))
        for queue_id in range(traffic.QUEUES):
            # Also in a queue whose messages have all been purged.
            end = sum(record.queue_id == queue_id for record in before + new)
            if (found_end := remoting.queue_bounds(self.address, topic, queue_id)[1]) < end or (
                found_end > end and topic not in (*GROWING, POP_RETRIES)
            ):
                self.problems.append(f"queue {queue_id} of {topic} ends at {found_end}, not {end}")
        if topic in self.ledger.sent:
            self.compare_with_ledger(topic, before + new, found)
        self.counts[f"in {traffic.PASSING + '*' if topic.startswith(traffic.PASSING) else topic}"] += len(old)
        if topic in (traffic.DELAYED, traffic.TIMED, traffic.RETRIES):
            self.counts[f"waiting for {topic}"] += len(new)

    def compare_with_ledger(self, topic, ever, found):
        sent, promised = self.ledger.sent[topic], self.promised(topic)
        places = {record.key: (record.queue_id, record.offset) for record in found}
        counts = collections.Counter(record.key for record in ever)
        moved = (key for key in places if key in sent and sent[key].place not in (None, places[key]))
        self.expect_none(f"acknowledged messages of {topic} are missing", promised - places.keys())
        self.expect_none(f"messages of {topic} are not at their acknowledged offsets", moved)
        self.expect_none(f"messages of {topic} are there twice", (key for key, count in counts.items() if count > 1))
        self.expect_none(f"messages of {topic} were sent later", (k for k in places if self.cut.lacks(sent.get(k))))
