#!/usr/bin/env python3
"""transactions.py [KILLS]: half messages are ended exactly once, even if brokers die meanwhile.

A producer sends half messages under load, commits some, rolls some back, and leaves the rest until the broker asks for
them. Meanwhile the leader is killed with -9 again and again. At the end exactly the committed messages must exist, each
once, and none may be pending anywhere. Further cases: concurrent requests that end the same transaction; a check of a
producer that is connected to a follower; a transaction that is given up because its producer is gone, and resumed by
request 323; one that is committed after it was given up.
"""

import json
import random
import re
import struct
import sys
import threading
import time

import cluster as e2e
import configured as own
import remoting

CHECK_MAX = 3
SETTINGS = {
    "transactionCheckInterval": 1000,
    "transactionTimeOut": 1000,
    "transactionCheckMax": CHECK_MAX,
}
END_TRANSACTION = 37
CHECK_TRANSACTION_STATE = 39
RESUME_CHECK_HALF_MESSAGE = 323
COMMIT, ROLL_BACK = 8, 12
ONE_WAY = 2

TOPIC = "tx"
GIVEN_UP = "TRANS_CHECK_MAX_TIME_TOPIC"
GROUP = "e2e_tx"
# Minimum number of half messages between two kills of a leader.
MESSAGES = 150
# How long the transaction checks may take to end what is pending. Unit: seconds.
CHECKED = 40


def decision(key):
    """Returns the outcome of a message: pseudo-random, and always the same for a key."""
    return COMMIT if key % 3 else ROLL_BACK


def is_silent(key):
    """Returns whether the producer waits for the check of a message."""
    return key % 5 == 0


class Producer(threading.Thread):
    """One connection of a transactional producer, which answers transaction checks."""

    def __init__(self, address, group=GROUP, decide=decision):
        super().__init__(daemon=True)
        self.connection = remoting.Connection(address, 10)
        self.group = group
        self.decide = decide
        self.writing = threading.Lock()
        self.answers = {}
        self.answered = threading.Condition()
        self.opaque = 0
        # Checked keys in order, and how often each had been checked by then.
        self.asked, self.times = [], []
        self.failed = None
        self.start()
        body = {"clientID": f"tx@{id(self)}", "consumerDataSet": [], "producerDataSet": [{"groupName": group}]}
        self.call(remoting.HEART_BEAT, {}, json.dumps(body).encode())

    def run(self):
        try:
            while True:
                header, body = self.connection.read()
                if header["flag"] & 1:
                    with self.answered:
                        self.answers[header["opaque"]] = header
                        self.answered.notify_all()
                elif header["code"] == CHECK_TRANSACTION_STATE:
                    self.checked(header["extFields"], body)
        except (OSError, remoting.Failed, ValueError) as error:
            with self.answered:
                self.failed = error
                self.answered.notify_all()

    def checked(self, fields, body):
        """Answers a transaction check."""
        assert int.from_bytes(body[:4], "big") == len(body), "one stored message"
        assert struct.unpack_from(">Q", body, 28)[0] == int(fields["commitLogOffset"])
        key = int(fields["msgId"], 16)
        self.asked.append(key)
        self.times.append(int(re.search(rb"TRANSACTION_CHECK_TIMES\x01(\d+)\x02", body)[1]))
        wanted = self.decide(key)
        if wanted:
            place = int(fields["tranStateTableOffset"]), int(fields["commitLogOffset"])
            self.end(place, key, wanted, True)

    def call(self, code, fields, body=b""):
        """Sends a request and returns the header of its answer."""
        with self.writing:
            self.opaque += 1
            opaque = self.opaque
            self.connection.socket.sendall(remoting.encode(code, fields, body, opaque))
        until = time.monotonic() + 5
        with self.answered:
            while opaque not in self.answers:
                left = until - time.monotonic()
                if self.failed or left <= 0:
                    raise remoting.Failed(f"no answer: {self.failed}")
                self.answered.wait(left)
            return self.answers.pop(opaque)

    def send_half(self, key, topic=TOPIC, more=""):
        """Sends a half message; returns its offset in the half queue and in the log."""
        properties = f"UNIQ_KEY\x01{key:032X}\x02TRAN_MSG\x01true\x02PGROUP\x01{self.group}\x02{more}"
        fields = remoting.send_fields(topic, properties, queueId=key % 2, sysFlag=4, producerGroup=self.group)
        header = self.call(remoting.SEND_MESSAGE, fields, b"half")
        if header["code"] != remoting.SUCCESS:
            raise remoting.Failed(f"answer {header['code']}: {header.get('remark')}")
        answer = header["extFields"]
        return int(answer["queueOffset"]), int(answer["msgId"][16:], 16)

    def end_fields(self, place, key, how, from_check=False):
        """Returns the header fields of a request that ends a transaction."""
        return {
            "topic": TOPIC,
            "producerGroup": self.group,
            "tranStateTableOffset": place[0],
            "commitLogOffset": place[1],
            "commitOrRollback": how,
            "fromTransactionCheck": str(from_check).lower(),
            "msgId": f"{key:032X}",
            "transactionId": f"{key:032X}",
        }

    def end(self, place, key, how, from_check=False):
        """Ends a transaction with a one-way request, as clients do."""
        frame = remoting.encode(END_TRANSACTION, self.end_fields(place, key, how, from_check), flag=ONE_WAY)
        with self.writing:
            self.connection.socket.sendall(frame)

    def close(self):
        """Ends the connection."""
        self.connection.close()


class Load(threading.Thread):
    """Sends half messages to the leader and ends them."""

    def __init__(self, group):
        super().__init__(daemon=True)
        self.group = group
        self.numbers = iter(range(1, 1 << 30))
        # Acknowledged keys, and those with an unknown outcome.
        self.sent, self.unknown = [], []
        self.producers = []
        self.stopping = threading.Event()

    def run(self):
        while not self.stopping.is_set():
            leader = self.group.leader()
            if leader is None:
                self.stopping.wait(0.02)
                continue
            try:
                producer = Producer(self.group.nodes()[leader]["address"])
            except (OSError, remoting.Failed):
                continue
            self.producers.append(producer)
            self.use(producer)

    def use(self, producer):
        """Sends until the connection ends."""
        while not self.stopping.is_set():
            key = next(self.numbers)
            try:
                place = producer.send_half(key)
            except (OSError, remoting.Failed):
                self.unknown.append(key)
                producer.close()
                return
            self.sent.append(key)
            try:
                if not is_silent(key):
                    producer.end(place, key, decision(key))
            except OSError:
                producer.close()
                return
            self.stopping.wait(0.002)


def run(checks):
    kills = int(sys.argv[1]) if len(sys.argv) > 1 else 4
    with own.running_brokers(SETTINGS) as group:
        remoting.create_topic(group.nodes()[group.await_leader()]["address"], TOPIC, 2)
        under_kills(checks, group, kills)
        ended_once(checks, group)
        at_a_follower(checks, group)
        given_up(checks, group)
        committed_late(checks, group)


def under_kills(checks, group, kills):
    """Kills leaders while transactions begin and end."""
    load = Load(group)
    load.start()
    for _ in range(kills):
        seen = len(load.sent)
        e2e.await_that("half messages", 60, lambda: len(load.sent) > seen + MESSAGES)
        time.sleep(random.uniform(0, 1.5))
        leader = group.await_leader()
        group.kill(leader)
        group.await_leader(besides=(leader,))
        group.restart(leader)
    seen = len(load.sent)
    e2e.await_that("half messages", 60, lambda: len(load.sent) > seen + MESSAGES)
    load.stopping.set()
    load.join(20)
    # Any connected producer of the group is asked for the rest.
    producers = [Producer(node["address"]) for node in group.nodes().values()]
    e2e.await_that("all to be ended", CHECKED, lambda: pending(group) == {0})
    asked = sum(len(producer.asked) for producer in load.producers + producers)
    for producer in producers:
        producer.close()
    group.await_all_equal()
    wanted = sorted(key for key in load.sent if decision(key) == COMMIT)
    also = {key for key in load.unknown if decision(key) == COMMIT}
    for name in group.all_nodes:
        found = keys_at(group, name, TOPIC, 2)
        sure = [key for key in found if key not in also]
        checks.check(
            sorted(sure) == wanted and len(set(found)) == len(found),
            f"{name}: {len(found)} of {len(load.sent)} transactions are committed, each once, after {kills} kills",
            f"missing {sorted(set(wanted) - set(found))[:5]}, too many {sorted(set(sure) - set(wanted))[:5]}, "
            f"{len(found) - len(set(found))} twice",
        )
    silent = sum(is_silent(key) for key in load.sent)
    checks.check(asked >= silent > 0, f"{silent} were left open; there were {asked} questions", load.unknown)
    checks.check(not group.deaths, "no broker has ended by itself", group.deaths)


def pending(group):
    """Returns the numbers of pending half messages that the nodes report."""
    return {int(group.metric(name, "raftmq_transactions_pending")) for name in group.all_nodes}


def keys_at(group, name, topic, queues):
    """Returns the keys of all messages of a topic at one replica."""
    received = e2e.consume_all(group, topic, queues, group.nodes()[name]["address"])
    return [int(key, 16) for key, _, _ in received]


def ended_once(checks, group):
    """Lets several producers end the same transactions at the same time with different outcomes."""
    leader = group.nodes()[group.await_leader()]["address"]
    producers = [Producer(leader) for _ in range(4)]
    twice = []
    for key in range(1 << 40, (1 << 40) + 50):
        place = producers[0].send_half(key)
        barrier = threading.Barrier(len(producers))
        codes = []

        def end(producer, how, key=key, place=place, barrier=barrier, codes=codes):
            barrier.wait()
            codes.append(producer.call(END_TRANSACTION, producer.end_fields(place, key, how))["code"])

        hows = [COMMIT, COMMIT, COMMIT, ROLL_BACK]
        threads = [threading.Thread(target=end, args=pair) for pair in zip(producers, hows)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        twice.append(codes)
    for producer in producers:
        producer.close()
    found = [key for key in keys_at(group, group.await_leader(), TOPIC, 2) if key >= 1 << 40]
    checks.check(
        all(codes == [0] * 4 for codes in twice) and len(found) == len(set(found)) > 0,
        f"50 transactions were ended four times each: {len(found)} are committed, once",
        twice,
    )


def at_a_follower(checks, group):
    """Moves leadership while the producer stays connected to the same broker."""
    leader = group.await_leader()
    follower = next(name for name in group.all_nodes if name != leader)
    producer = Producer(group.nodes()[follower]["address"], "e2e_tx_follower")
    key = 1 << 50 | 1
    assert decision(key) == COMMIT
    producer.send_half(key)
    e2e.await_that("the question", CHECKED, lambda: producer.asked)
    e2e.await_that("the message", CHECKED, lambda: key in keys_at(group, leader, TOPIC, 2))
    checks.check(set(producer.asked) == {key}, "a producer at a follower is asked, and commits", producer.asked)
    checks.check(producer.times[0] == 1, "and told that it is the first time", producer.times)
    producer.close()


def given_up(checks, group):
    """Leaves a transaction without a producer until it is given up, then resumes it."""
    leader = group.await_leader()
    address = group.nodes()[leader]["address"]
    key = 1 << 60 | 1
    silent = Producer(address, "e2e_tx_gone", lambda key: None)
    silent.send_half(key)
    e2e.await_that("the message to be given up", CHECKED, lambda: pending(group) == {0})
    found = keys_at(group, leader, GIVEN_UP, 1)
    checks.check(
        found == [key] and silent.times == list(range(1, CHECK_MAX + 1)),
        f"after {CHECK_MAX} questions it is given up, and kept in {GIVEN_UP}",
        (found, silent.times),
    )
    silent.close()
    answering = Producer(address, "e2e_tx_gone", lambda key: COMMIT)
    offset_id = offset_id_of(address, GIVEN_UP)
    header = answering.call(RESUME_CHECK_HALF_MESSAGE, {"topic": GIVEN_UP, "msgId": offset_id})
    checks.check(header["code"] == 0, "it is taken back", header)
    e2e.await_that("the message", CHECKED, lambda: key in keys_at(group, leader, TOPIC, 2))
    checks.check(answering.asked == [key], "its producer is asked anew, and commits", answering.asked)
    header = answering.call(RESUME_CHECK_HALF_MESSAGE, {"topic": GIVEN_UP, "msgId": offset_id})
    checks.check(header["code"] == 1, "it is taken back once", header)
    header = answering.call(RESUME_CHECK_HALF_MESSAGE, {"topic": GIVEN_UP, "msgId": "0" * 32})
    checks.check(header["code"] == 1, "what was not given up is not taken back", header)
    answering.close()


def committed_late(checks, group):
    """Commits a transaction after it was given up."""
    leader = group.await_leader()
    key = 1 << 60 | 3
    producer = Producer(group.nodes()[leader]["address"], "e2e_tx_late", lambda key: None)
    place = producer.send_half(key)
    e2e.await_that("the message to be given up", CHECKED, lambda: pending(group) == {0})
    commit = producer.end_fields(place, key, COMMIT)
    codes = [producer.call(END_TRANSACTION, commit)["code"] for _ in range(2)]
    times = keys_at(group, leader, TOPIC, 2).count(key)
    checks.check(codes == [0, 0] and times == 1, "one that was given up can be committed, once", (codes, times))
    producer.close()


def offset_id_of(address, topic):
    """Returns the offsetMsgId of the first message of a topic."""
    connection = remoting.Connection(address)
    _, body = remoting.pull(connection, topic, 0, 0)
    connection.close()
    (physical,) = struct.unpack_from(">Q", body, 28)
    host, port = remoting.split(address)
    return "".join(f"{int(part):02X}" for part in host.split(".")) + f"{port:08X}{physical:016X}"


if __name__ == "__main__":
    e2e.main(run)
