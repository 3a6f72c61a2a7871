"""Seeded stories of one consumer group, with real consumers, that run alike against RocketMQ and RaftMQ.

Before each step the consumer has caught up and committed, so what it gets does not depend on timing. Probes show
that: extra messages, sent until one of them arrives from each queue.
"""

import itertools
import json
import random
import time

import cluster as e2e
import remoting
from delivery import queue
from members import TIMEOUT

DELETE_TOPIC, RESET, MIN_OFFSET, MAX_OFFSET = 215, 222, 31, 30
PROBE = "probe"
# Unit: seconds.
PROBE_INTERVAL = 0.5


class Story:
    """`seen` has what the group got from one reset to the next, and `owed` what was sent after its first commit."""

    def __init__(self, seed, broker, name_server):
        self.random, self.name = random.Random(seed), f"story{seed}"
        self.broker, self.name_server, self.members = broker, name_server, None
        self.kind = self.random.choice(["push", "subscribe", "assign"])
        self.start = self.random.choice(["FIRST", "LAST", "TIME"])
        self.queues = self.random.randint(2, 3)
        # An old queue has lost its first message. In a young one, every new group begins at 0.
        self.is_old = self.random.random() < 0.75
        self.numbers, self.probes = itertools.count(), itertools.count()
        self.offsets, self.has_committed = {}, False
        self.seen, self.owed, self.steps = [], set(), []

    def ask(self, code, fields):
        return remoting.ask(self.broker, code, fields)[0].get("extFields", {})

    def bound(self, code, queue_id):
        return int(self.ask(code, {"topic": self.name, "queueId": queue_id})["offset"])

    def store(self, queue_id, body):
        """Waits for the index too. RocketMQ writes it after its answer, and takes the end of a queue from it."""
        fields = remoting.send_fields(self.name, "", queueId=queue_id)
        header, _ = remoting.ask(self.broker, remoting.SEND_MESSAGE, fields, body.encode())
        offset = int(header["extFields"]["queueOffset"])
        e2e.await_that(f"the index of {body} in {self}", TIMEOUT, lambda: self.bound(MAX_OFFSET, queue_id) > offset)
        return offset

    def put_topic(self):
        remoting.create_topic(self.broker, self.name, self.queues)

        def is_routed():
            with remoting.Connection(self.name_server) as names:
                _, body = names.call(remoting.GET_ROUTE, {"topic": self.name, "acceptStandardJsonOnly": "true"})
            return f'"readQueueNums":{self.queues}'.encode() in body

        e2e.await_that("the route", TIMEOUT, is_routed)

    def prepare(self):
        """Call it before the broker's first segment is deleted."""
        self.put_topic()
        remoting.ask(self.broker, remoting.CREATE_GROUP, {}, json.dumps({"groupName": self.name}).encode())
        for queue_id in range(self.queues * self.is_old):
            self.store(queue_id, PROBE)

    def has_aged(self):
        return all(self.bound(MIN_OFFSET, queue_id) > 0 for queue_id in range(self.queues * self.is_old))

    def send(self, least=1):
        self.steps.append("send")
        for queue_id in range(self.queues):
            for _ in range(self.random.randint(least, least + 5)):
                body = f"q{queue_id}m{next(self.numbers)}"
                self.offsets.setdefault(queue_id, []).append(self.store(queue_id, body))
                if self.has_committed:
                    self.owed.add(body)

    def probe(self, queue_id, seconds, repeats=True):
        """Returns whether a new probe has come from a queue."""
        body, deadline = f"{PROBE}{next(self.probes)}", time.monotonic() + seconds
        self.store(queue_id, body)
        again = time.monotonic() + PROBE_INTERVAL
        while body not in self.members.got(self.name):
            if time.monotonic() > deadline:
                return False
            if repeats and time.monotonic() > again:
                self.store(queue_id, body)
                again = time.monotonic() + PROBE_INTERVAL
            time.sleep(0.05)
        return True

    def catch_up(self, queue_ids):
        def has_committed(queue_id):
            fields = queue(self.name, self.name, queue_id) | {"setZeroIfNotFound": "false"}
            with remoting.Connection(self.broker) as connection:
                header, _ = connection.call(remoting.QUERY_CONSUMER_OFFSET, fields)
            return header.get("extFields", {}).get("offset") == str(self.bound(MAX_OFFSET, queue_id))

        for queue_id in queue_ids:
            assert self.probe(queue_id, TIMEOUT), f"{self}: nothing comes from queue {queue_id} of {self.broker}"
        e2e.await_that(f"the commits of {self}", TIMEOUT, lambda: all(map(has_committed, queue_ids)))
        self.has_committed = True

    def pause(self, queue_ids):
        """A pull that waits at the broker is still answered. The consumer has one, unless it was just between two."""
        self.members.tell("pause", self.name)
        for queue_id in queue_ids:
            self.probe(queue_id, 2, repeats=False)

    def close_chapter(self):
        got = self.members.got(self.name)
        self.seen.append({body for body in got if not body.startswith(PROBE)})
        got.clear()

    def reset(self):
        self.close_chapter()
        fields = {"group": self.name, "topic": self.name, "isForce": "true", "queueId": -1}
        fields["timestamp"] = self.random.choice([0, -1])
        self.steps.append("reset to the end" if fields["timestamp"] else "reset to the beginning")
        if self.random.random() < 0.5:
            queue_id = self.random.choice(sorted(self.offsets))
            place = self.random.randrange(len(self.offsets[queue_id]))
            fields |= {"queueId": queue_id, "offset": self.offsets[queue_id][place]}
            self.steps[-1] = f"reset {queue_id} to its message {place}"
        self.ask(RESET, fields)
        self.has_committed = True

    def create_topic_again(self):
        self.close_chapter()
        self.steps.append("recreate")
        self.ask(DELETE_TOPIC, {"topic": self.name})
        self.offsets.clear()
        self.put_topic()
        self.send(least=self.random.choice([1, 40]))

    def consume(self, queue_ids):
        """Runs one member, with these queues."""
        self.steps.append(f"start {queue_ids}")
        self.members.tell("start", self.name, self.kind, self.start, *queue_ids)
        self.catch_up(queue_ids)
        for _ in range(self.random.randint(0, 2)):
            self.pause(queue_ids)
            changes = [self.send, self.reset, self.reset, self.create_topic_again]
            for change in self.random.choices(changes, k=self.random.randint(1, 2)):
                change()
            self.members.tell("resume", self.name)
            self.catch_up(queue_ids)
        self.members.tell("stop", self.name)
        self.steps.append("stop")

    def add_queue(self):
        self.steps.append("add a queue")
        self.queues += 1
        self.put_topic()

    def tell(self, members):
        self.members = members
        self.send()
        if self.start == "TIME":
            # Clients take whole seconds.
            self.start = (int(time.time()) + 2) * 1000
            time.sleep(3)
            self.send()
        for _ in range(self.random.randint(1, 2)):
            self.consume(sorted(self.random.sample(range(self.queues), self.random.randint(1, 2))))
            for change in self.random.choices([self.send, self.send, self.reset, self.add_queue], k=2):
                change()
        self.consume(list(range(self.queues)))
        self.close_chapter()

    def __str__(self):
        return f"{self.name} ({self.kind} from {self.start}: {', '.join(self.steps)})"
