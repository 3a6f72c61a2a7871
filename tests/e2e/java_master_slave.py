#!/usr/bin/env python3
"""java_master_slave.py: a RocketMQ master with its slave and a RaftMQ pair go through the same steps at the same time.

The slave joins with an empty disk under load. Consumers are near the end of the queue and far behind. A SYNC_MASTER
receives messages while the slave hangs and while it is down. The master gets `kill -9` and comes back. The slave's
configuration file makes it the master, and the old master returns. Prints the result of each step side by side.
Intended differences are listed in EXPECTED with their reasons; any other is a failure.
"""

import concurrent.futures
import contextlib
import json
import pathlib
import re
import signal
import time

import cluster as e2e
import java
import master_slave
import remoting

# Every RocketMQ broker has this topic; a slave learns of its master's other topics only within a minute.
TOPIC, QUEUE = "BenchmarkTest", 0
GROUP, COMMITTED = "readers", 7

UPDATE_BROKER_CONFIG = 25

# RocketMQ's answer when a request has waited for too long on a busy machine, and how often the request is then
# repeated.
SYSTEM_BUSY, TRIES = 2, 10

CODES = {
    0: "SUCCESS",
    1: "SYSTEM_ERROR",
    11: "SLAVE_NOT_AVAILABLE",
    12: "FLUSH_SLAVE_TIMEOUT",
    14: "SERVICE_NOT_AVAILABLE",
    19: "PULL_NOT_FOUND",
    20: "PULL_RETRY_IMMEDIATELY",
    22: "QUERY_NOT_FOUND",
}

# Settings of both brokers. Unit of `slaveTimeout`: ms.
SETTINGS = {"slaveReadEnable": "true", "slaveTimeout": 1500}
# Number of messages before and after the slave joins.
MESSAGES = 200
# Prefix of a result that was not found in the output of a tool.
NOT_FOUND = "nothing in"
# Longer than a RaftMQ broker holds a request, and than `slaveTimeout`. Unit: seconds.
ANSWER_TIMEOUT = 10
# After this time RaftMQ considers a silent broker dead. Unit: seconds.
SILENCE = 3
# How long a broker may take until a stored message is visible. Unit: seconds.
SETTLE = 3
# Long polling time of a consumer when no message comes. RocketMQ checks for expired polls every 5 s. Unit: ms.
WAIT_MS = 1000
# Ports of the RocketMQ side: a broker with port P also listens on P-2 and P+1.
JAVA_PORTS = 10

# Intended differences: the results of a step on the RocketMQ and the RaftMQ side, as regular expressions, and the
# reason.
EXPECTED = {
    "a slave joins under load: failed sends": (
        r"\d+",
        "0",
        "RocketMQ refuses what a busy machine makes wait",
    ),
    "a send to the slave": (
        f"{SYSTEM_BUSY}, not stored",
        "SUCCESS, stored",
        "our slave passes it on to its master",
    ),
    "who waits at the slave is told": (
        "PULL_NOT_FOUND, broker 0",
        "PULL_RETRY_IMMEDIATELY, broker 0",
        "our slave sends who has read all to the master, RocketMQ's keeps it",
    ),
    "inSyncReplicas=2, the slave is gone": (
        "FLUSH_SLAVE_TIMEOUT, stored",
        "SYSTEM_ERROR, not stored",
        "a message that nobody can confirm is not stored",
    ),
    "inSyncReplicas not set, the slave hangs": (
        "SUCCESS, stored",
        "FLUSH_SLAVE_TIMEOUT, stored",
        "our SYNC_MASTER waits for a slave without being told to",
    ),
    "master dead: the slave advises to read from": ("broker 0", "broker 1", "the master is dead"),
    "master dead: a send to the slave": (
        str(SYSTEM_BUSY),
        "SERVICE_NOT_AVAILABLE",
        "both make a client try another broker, ours says why",
    ),
    "master dead: committed offset at the slave": (
        "0|QUERY_NOT_FOUND",
        str(COMMITTED),
        "RocketMQ copies offsets once a minute, ours are in the log",
    ),
    "the old master returns as": ("broker 0", "broker 1", "with RocketMQ there are two masters now"),
    "a message for the old master": (
        "SUCCESS, not at the new one",
        "SUCCESS, at the new one",
        "ours is a slave of the new one",
    ),
}


class Ours:
    """A RaftMQ name server and two brokers."""

    name = "RaftMQ"

    def __init__(self, folder):
        folder.mkdir()
        self.folder = folder
        self.pair = master_slave.Pair(folder)
        self.brokers = {"master": self.pair.master, "slave": self.pair.slave}
        self.name_server = self.pair.namesrv

    def taken(self):
        """Returns the ports on which they listen."""
        ports = {remoting.split(self.name_server)[1]}
        for broker in self.brokers.values():
            port = broker.values["listenPort"]
            ports |= {port, port + 1, broker.values["httpPort"]}
        return ports

    def begin(self):
        """Starts the name server."""
        self.pair.name_server.start()

    def address(self, who):
        """Returns the client address of a broker."""
        return self.brokers[who].address

    def start(self, who, **settings):
        """Starts a broker after changing settings in its file; None removes a setting."""
        self.brokers[who].start(**settings)

    def signal(self, who, number):
        """Sends a signal that does not end the broker."""
        self.brokers[who].signal(number)

    def kill(self, who):
        """Kills a broker with SIGKILL."""
        self.brokers[who].kill()

    def stop(self):
        """Stops all processes."""
        self.pair.stop()


class Theirs:
    """The same with RocketMQ."""

    name = "RocketMQ"

    def __init__(self, folder, taken):
        folder.mkdir()
        self.folder = folder
        first = java.free_ports(JAVA_PORTS)
        while not taken.isdisjoint(range(first, first + JAVA_PORTS)):
            first = java.free_ports(JAVA_PORTS)
        self.name_server = f"127.0.0.1:{first}"
        self.ports = {"master": first + 3, "slave": first + 8}
        self.values = {"master": {}, "slave": {}}
        self.programs = {}

    def begin(self):
        """Starts the name server."""
        port = remoting.split(self.name_server)[1]
        self.programs["namesrv"] = java.NameServer(self.folder, port, heap="256m").process

    def address(self, who):
        """Returns the client address of a broker."""
        return f"127.0.0.1:{self.ports[who]}"

    def start(self, who, **settings):
        """Starts a broker after changing settings in its file; None removes a setting."""
        values = self.values[who]
        values.update(settings)
        given = [f"{key}={value}" for key, value in values.items() if value is not None]
        arguments = ["broker", self.folder / who, self.ports[who], self.name_server, *given]
        self.programs[who] = java.program(self.folder, f"java-{who}", *arguments)

    def signal(self, who, number):
        """Sends a signal that does not end the broker."""
        e2e.send_signal(self.programs[who].process, number)

    def kill(self, who):
        """Kills a broker with SIGKILL."""
        self.programs[who].kill()

    def stop(self):
        """Stops all processes."""
        for program in self.programs.values():
            program.kill()


class Life:
    """Runs the steps on one side and describes their results."""

    def __init__(self, side):
        self.side = side
        self.told = {}
        # Keys of acknowledged messages.
        self.keys = set()
        self.sent = 0

    def live(self):
        """Runs all steps."""
        begin = time.monotonic()
        try:
            self.side.begin()
            self.joins_under_load()
            self.read_advice()
            self.sync_master()
            self.master_dies()
            self.promoted()
            self.old_master_returns()
        finally:
            self.side.stop()
        print(f"{self.side.name}: {time.monotonic() - begin:.0f} s")
        return self.told

    # --- requests

    def ask(self, who, code, fields, body=b""):
        """Sends one request to a broker and returns any answer."""
        with contextlib.closing(remoting.Connection(self.side.address(who), ANSWER_TIMEOUT)) as connection:
            return connection.call(code, fields, body)

    def send(self, who, properties=""):
        """Sends one message; returns its key and the result."""
        self.sent += 1
        key = f"{self.sent:032X}"
        fields = remoting.send_fields(TOPIC, f"UNIQ_KEY\x01{key}\x02{properties}", queueId=QUEUE)
        for _ in range(TRIES):
            code = self.ask(who, remoting.SEND_MESSAGE, fields, b"x")[0]["code"]
            if code != SYSTEM_BUSY:
                break
        return key, named(code)

    def outcome(self, who, properties=""):
        """Sends one message; returns the result and whether the master has stored it."""
        key, answer = self.send(who, properties)
        is_stored = not self.lacks("master", {key})
        if is_stored and answer == "SUCCESS":
            self.keys.add(key)
        return f"{answer}, {'stored' if is_stored else 'not stored'}"

    def pull(self, who, offset=0, waits=False):
        """Pulls like a push consumer; returns the answer's code and the suggested broker id."""
        header, _ = self.ask(who, remoting.PULL_MESSAGE, pull_fields(offset, waits))
        return named(header["code"]), f"broker {header['extFields']['suggestWhichBrokerId']}"

    def read(self, who):
        """Returns the keys of all messages that a broker has, and the offset after them."""
        keys, offset = set(), 0
        with contextlib.closing(remoting.Connection(self.side.address(who), ANSWER_TIMEOUT)) as connection:
            while True:
                header, body = connection.call(remoting.PULL_MESSAGE, pull_fields(offset))
                if header["code"] != remoting.SUCCESS:
                    return keys, offset
                keys.update(found.decode() for found in re.findall(rb"UNIQ_KEY\x01([0-9A-F]{32})", body))
                offset = int(header["extFields"]["nextBeginOffset"])

    def lacks(self, who, keys):
        """Returns which of these messages a broker still lacks after a while."""
        until = time.monotonic() + SETTLE
        while True:
            left = keys - self.read(who)[0]
            if not left or time.monotonic() > until:
                return left
            time.sleep(e2e.POLL)

    def lost(self, who):
        """Returns how many acknowledged messages a broker lacks."""
        return f"{len(self.lacks(who, self.keys))} messages"

    def configure(self, who, text):
        """Changes a setting of a running broker."""
        remoting.ask(self.side.address(who), UPDATE_BROKER_CONFIG, body=text.encode())

    def registered_as(self, who):
        """Returns the broker id under which a broker is registered, or None."""
        known = java.registered(self.side.name_server) or {}
        own = self.side.address(who)
        return next((number for (_, number), address in known.items() if address == own), None)

    def await_registered(self, who, number):
        """Waits until a broker is registered under this id."""
        what = f"{self.side.name}: the {who} to register as {number}"
        e2e.await_that(what, java.JVM_TIMEOUT, lambda: self.registered_as(who) == number)

    def await_in_sync(self, master="master"):
        """Waits until the slave has caught up with its master."""

        def is_in_sync():
            with contextlib.suppress(OSError, remoting.Failed):
                told = json.loads(remoting.ask(self.side.address(master), master_slave.GET_HA_STATUS)[1])
                return told["inSyncSlaveNums"] == 1 and all(one["diff"] == 0 for one in told["haConnectionInfo"])
            return False

        e2e.await_that(f"{self.side.name}: the slave to be in sync", java.JVM_TIMEOUT, is_in_sync)

    # --- steps

    def joins_under_load(self):
        """Starts the slave with an empty disk while messages are sent."""
        self.side.start("master", brokerRole="SYNC_MASTER", brokerId=0, inSyncReplicas=1, **SETTINGS)
        self.await_registered("master", 0)
        remoting.create_group(self.side.address("master"), GROUP)
        prober = remoting.Prober([self.side.address("master")], TOPIC)
        prober.start()
        acknowledged = lambda: len(prober.acks)
        e2e.await_that("the first messages", java.JVM_TIMEOUT, lambda: acknowledged() > MESSAGES)
        self.side.start("slave", brokerRole="SLAVE", brokerId=1, **SETTINGS)
        self.await_registered("slave", 1)
        more = acknowledged() + MESSAGES
        e2e.await_that("more messages", java.JVM_TIMEOUT, lambda: acknowledged() > more)
        prober.stop()
        self.keys.update(key for key, *_ in prober.acks)
        self.await_in_sync()
        self.told["a slave joins under load: failed sends"] = str(len(prober.failed))
        self.told["a slave joins under load: it lacks"] = self.lost("slave")
        self.told["a send to the slave"] = self.outcome("slave")
        self.told.update(self.shown())

    def shown(self):
        """Returns what the real `mqadmin` prints about both brokers."""
        name_server = self.side.name_server
        listed, status, own = java.mqadmin(
            self.side.folder,
            ["clusterList", "-n", name_server],
            ["haStatus", "-n", name_server, "-b", self.side.address("master")],
            ["brokerStatus", "-n", name_server, "-b", self.side.address("slave")],
        )
        ids = sorted(java.Row(*row).broker_id for row in java.CLUSTER_LIST_ROW.findall(listed))
        return {
            "mqadmin clusterList: brokers": " ".join(ids),
            "mqadmin haStatus: slaves in sync": first_of(r"#InSyncSlaveNum\s+(\d+)", status),
            "mqadmin brokerStatus of the slave": first_of(r"brokerVersionDesc\s*:\s*(\S+)", own),
        }

    def read_advice(self):
        """Checks which broker is suggested to consumers near the end of the queue, and far behind it."""
        _, end = self.read("slave")
        for how_far, ratio in (("near", 40), ("far behind", 0)):
            for who in ("master", "slave"):
                self.configure(who, f"accessMessageInMemoryMaxRatio={ratio}")
                self.told[f"{how_far}: the {who} advises to read from"] = self.pull(who)[1]
        for who in ("master", "slave"):
            self.configure(who, "accessMessageInMemoryMaxRatio=40")
        self.told["who waits at the slave is told"] = ", ".join(self.pull("slave", end, waits=True))

    def sync_master(self):
        """Sends to a SYNC_MASTER whose slave is in sync, hangs, and is down."""
        self.configure("master", "inSyncReplicas=2")
        self.told["inSyncReplicas=2, a slave"] = self.outcome("master")
        self.side.signal("slave", signal.SIGSTOP)
        self.told["inSyncReplicas=2, the slave hangs"] = self.outcome("master")
        self.told["the slave hangs, WAIT=false"] = self.outcome("master", "WAIT\x01false\x02")
        self.side.kill("slave")
        time.sleep(SILENCE)
        self.told["inSyncReplicas=2, the slave is gone"] = self.outcome("master")
        self.told["the slave is gone, WAIT=false"] = self.outcome("master", "WAIT\x01false\x02")
        self.configure("master", "inSyncReplicas=1")
        self.told["inSyncReplicas=1, the slave is gone"] = self.outcome("master")
        self.side.start("slave")
        self.await_registered("slave", 1)
        self.await_in_sync()

    def master_dies(self):
        """Kills the master and restarts it."""
        master = self.side.address("master")
        remoting.commit_offset(master, GROUP, TOPIC, QUEUE, COMMITTED)
        self.await_in_sync()
        self.side.kill("master")
        time.sleep(SILENCE)
        self.told["master dead: the slave lacks"] = self.lost("slave")
        self.told["master dead: the slave advises to read from"] = self.pull("slave")[1]
        place = {"consumerGroup": GROUP, "topic": TOPIC, "queueId": QUEUE}
        header, _ = self.ask("slave", remoting.QUERY_CONSUMER_OFFSET, place)
        is_told = header["code"] == remoting.SUCCESS
        offset = header["extFields"]["offset"] if is_told else named(header["code"])
        self.told["master dead: committed offset at the slave"] = offset
        self.told["master dead: a send to the slave"] = self.send("slave")[1]
        self.side.start("master", inSyncReplicas=None)
        self.await_registered("master", 0)
        self.await_in_sync()
        self.told["the master is back: it lacks"] = self.lost("master")
        self.side.signal("slave", signal.SIGSTOP)
        self.told["inSyncReplicas not set, the slave hangs"] = self.outcome("master")
        self.side.signal("slave", signal.SIGCONT)
        self.await_in_sync()

    def promoted(self):
        """Kills the master and makes the slave the master through its configuration file."""
        self.side.kill("master")
        self.side.kill("slave")
        self.side.start("slave", brokerRole="SYNC_MASTER", brokerId=0)
        self.await_registered("slave", 0)
        self.told["promoted by its file: it lacks"] = self.lost("slave")
        self.told["promoted by its file: a send"] = self.send("slave")[1]

    def old_master_returns(self):
        """Restarts the old master with its unchanged configuration file."""
        self.side.start("master")
        what = f"{self.side.name}: the old master to register"
        e2e.await_that(what, java.JVM_TIMEOUT, lambda: self.registered_as("master") is not None)
        self.told["the old master returns as"] = f"broker {self.registered_as('master')}"
        if self.registered_as("master") != 0:
            # Until its slave has caught up, a SYNC_MASTER answers SLAVE_NOT_AVAILABLE.
            self.await_in_sync(master="slave")
        key, answer = self.send("master")
        is_there = not self.lacks("slave", {key})
        self.told["a message for the old master"] = f"{answer}, {'at' if is_there else 'not at'} the new one"


def pull_fields(offset, waits=False):
    """Returns the fields of a push consumer's pull; with `waits` as a long poll."""
    return {
        "consumerGroup": GROUP,
        "topic": TOPIC,
        "queueId": QUEUE,
        "queueOffset": offset,
        "maxMsgNums": 32,
        "sysFlag": master_slave.SUBSCRIPTION | (master_slave.SUSPEND if waits else 0),
        "commitOffset": 0,
        "suspendTimeoutMillis": WAIT_MS,
        "subscription": "*",
        "subVersion": 0,
        "expressionType": "TAG",
    }


def named(code):
    """Returns the name of an answer code."""
    return CODES.get(code, str(code))


def first_of(pattern, text):
    """Returns the first match of a pattern."""
    found = re.search(pattern, text)
    return found[1] if found else f"{NOT_FOUND} {text.strip()[:200]!r}"


def is_meant(step, theirs, ours):
    """Returns the reason for an intended difference, or None."""
    if step not in EXPECTED:
        return None
    there, here, reason = EXPECTED[step]
    return reason if re.fullmatch(there, theirs) and re.fullmatch(here, ours) else None


def run(checks):
    java.prepare()
    with e2e.temporary_folder() as folder:
        folder = pathlib.Path(folder)
        ours = Ours(folder / "ours")
        theirs = Theirs(folder / "theirs", ours.taken())
        # Servers get a signal when the thread that started them ends, so each side keeps its own thread.
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            lives = [pool.submit(Life(side).live) for side in (theirs, ours)]
            there, here = (life.result() for life in lives)
    width = max(len(step) for step in there)
    print(f"\n{'':{width}}  {'RocketMQ 5.5.0':36}  {'RaftMQ':36}")
    for step, answer in there.items():
        reason = is_meant(step, answer, here[step]) if answer != here[step] else ""
        print(f"{step:{width}}  {answer:36}  {here[step]:36}  {'DIFFERS' if reason is None else reason}")
    print()
    for step, answer in there.items():
        # If neither side found anything, nothing was compared.
        is_same = answer == here[step] and not answer.startswith(NOT_FOUND)
        is_fine = is_same or is_meant(step, answer, here[step])
        checks.check(is_fine, f"master and slave: {step}", f"RocketMQ: {answer}, ours: {here[step]}")


if __name__ == "__main__":
    e2e.main(run)
