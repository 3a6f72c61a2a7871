#!/usr/bin/env python3
"""master_slave.py: RocketMQ's master-slave mode, with the properties files from its guides.

The master starts before its name server, and waits for it. A slave with an empty disk joins under load; foreign slaves
are refused. The master gets `kill -9`: the slave must have every message and every offset. A SYNC_MASTER waits for its
slave, reports when it waited in vain, and stores nothing while too few slaves are in sync. Then the slave becomes the
master through its configuration file, but not while the old master runs. It moves to another address, and the old
master returns as its slave, discards its log and keeps a copy of what only it had. At last the slave's disk is lost and
the master has deleted the beginning of its log, so the next slave starts from a checkpoint.
"""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import time

import backlogs
import cluster as e2e
import configured
import form_group
import remoting
import tools

CLUSTER, NAME = "DefaultCluster", "broker-a"
TOPIC, QUEUES, GROUP = "classic", 4, "readers"

GET_CLUSTER = 106
EXCHANGE_HA_INFO = 906
GET_HA_STATUS = 907
SLAVE_NOT_AVAILABLE, FLUSH_SLAVE_TIMEOUT = 11, 12
PULL_RETRY_IMMEDIATELY = 20
# sysFlag bits of a pull: long polling is allowed; the request contains the subscription.
SUSPEND, SUBSCRIPTION = 2, 4

# Number of messages sent under load before the slave joins, and after.
MESSAGES = 500
# Number of messages that only the old master gets.
SURPLUS = 20
# Messages that fill several log files: their number and size.
LARGE, LARGE_BYTES = 250, 16 << 10
# A slave that is silent for longer is not in sync. Unit: seconds.
SILENCE = 2
# Longer than the timeout of a client: the broker answers when its wait for slaves is over. Unit: seconds.
SYNC_TIMEOUT = 10


class Server:
    """A RaftMQ process with a configuration file and a log file."""

    def __init__(self, folder, role, name, values):
        self.role, self.name, self.values = role, name, values
        self.file, self.log = folder / f"{name}.conf", folder / f"{name}.log"
        self.process = None

    def start(self, **changed):
        """Starts the process after changing settings in its file; None removes a setting."""
        self.values.update(changed)
        lines = [f"{key}={value}\n" for key, value in self.values.items() if value is not None]
        self.file.write_text("".join(lines), encoding="utf-8")
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [e2e.binary(), self.role, "-c", str(self.file)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                preexec_fn=e2e.end_with_parent,
            )

    def signal(self, number):
        """Sends a signal that does not end the process."""
        e2e.send_signal(self.process, number)

    def kill(self):
        """Kills the process with SIGKILL."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def refusal(self, **changed):
        """Starts the process, which must fail; returns its error."""
        self.start(**changed)
        e2e.await_that(f"{self.name} to end", e2e.START_TIMEOUT, lambda: self.process.poll() is not None)
        if self.process.returncode == 0:
            raise e2e.Broken(f"{self.name} ended without an error, see {self.log}")
        errors = [line for line in self.log.read_text().splitlines() if line.startswith("raftmq: ")]
        if not errors:
            raise e2e.Broken(f"{self.name} ended without a reason, see {self.log}")
        return errors[-1]


class Broker(Server):
    """A broker of the pair, configured with RocketMQ's settings."""

    def __init__(self, folder, name, namesrv, ports, **values):
        # Replication uses the next port, which `configured` leaves free.
        port, http = next(ports), next(ports)
        self.data = folder / name
        self.address, self.http = f"127.0.0.1:{port}", f"127.0.0.1:{http}"
        own = {
            "brokerClusterName": CLUSTER,
            "brokerName": NAME,
            # Full log files are deleted only on request, not at a fixed hour.
            "deleteWhen": f"{(time.localtime().tm_hour + 12) % 24:02d}",
            "fileReservedTime": 0,
            "unreadRetention": 0,
            "namesrvAddr": namesrv,
            "brokerIP1": "127.0.0.1",
            "bindAddress": "127.0.0.1",
            "listenPort": port,
            "httpPort": http,
            "storePathRootDir": self.data,
            "storePathCommitLog": self.data / "commitlog",
            "mappedFileSizeCommitLog": 1 << 20,
            "diskMaxUsedSpaceRatio": 99,
        }
        super().__init__(folder, "broker", name, {**own, **values})

    def status(self):
        """Returns the answer to GET /status, or None."""
        return e2e.http_status(self.http)

    def await_role(self, role):
        """Waits until the broker is ready in a role."""

        def is_ready():
            if self.process.poll() is not None:
                raise e2e.Broken(f"{self.name} has ended, see {self.log}")
            status = self.status()
            return status and status["ready"] and status["role"] == role

        e2e.await_that(f"{self.name} to be {role}", e2e.CATCH_UP_TIMEOUT, is_ready)

    def await_all_of(self, other):
        """Waits until the broker has applied everything that another one has now."""
        time.sleep(e2e.STATUS_AGE_MAX)
        goal = other.status()["lastIndex"]
        caught_up = lambda: ((self.status() or {}).get("appliedIndex") or 0) >= goal
        e2e.await_that(f"{self.name} to have all of {other.name}", e2e.CATCH_UP_TIMEOUT, caught_up)

    def ha_status(self):
        """Returns the data that `mqadmin haStatus` shows."""
        return json.loads(remoting.ask(self.address, GET_HA_STATUS)[1])


class Pair:
    """A name server, a master and one or more slaves."""

    def __init__(self, folder, slaves=1, role="ASYNC_MASTER"):
        self.folder = folder
        ports = iter(configured.free_ports(3 + 2 * slaves))
        port = next(ports)
        self.namesrv = f"127.0.0.1:{port}"
        values = {"listenPort": port, "bindAddress": "127.0.0.1", "kvConfigPath": folder / "kv.json"}
        self.name_server = Server(folder, "namesrv", "namesrv", values)
        self.master = Broker(folder, "master", self.namesrv, ports, brokerRole=role, brokerId=0)
        self.slaves = [
            Broker(folder, f"slave{number}", self.namesrv, ports, brokerRole="SLAVE", brokerId=number)
            for number in range(1, slaves + 1)
        ]
        self.slave = self.slaves[0]

    def stop(self):
        """Stops all processes."""
        for server in (*self.slaves, self.master, self.name_server):
            server.kill()

    def registered(self):
        """Returns {broker id: address}, from the same request as `mqadmin clusterList`."""
        _, body = remoting.ask(self.namesrv, GET_CLUSTER)
        brokers = json.loads(form_group.quoted_keys(body))["brokerAddrTable"].get(NAME, {"brokerAddrs": {}})
        return {int(number): address for number, address in brokers["brokerAddrs"].items()}

    def await_registered(self, checks, what, **wanted):
        """Waits until exactly these brokers are registered: `m` or `s`, and their broker ids."""
        addresses = {"m": self.master.address, "s": self.slave.address}
        brokers = {number: addresses[who] for who, number in wanted.items()}
        try:
            e2e.await_that("the registration", e2e.LEADER_TIMEOUT, lambda: self.registered() == brokers)
            checks.check(True, what)
        except e2e.Broken:
            checks.check(False, what, self.registered())


def run(checks):
    with e2e.temporary_folder() as folder:
        pair = Pair(pathlib.Path(folder))
        try:
            waits_for_a_name_server(checks, pair)
            acks = joins_under_load(checks, pair)
            strangers_are_refused(checks, pair)
            master_is_gone(checks, pair, acks)
            sync_master(checks, pair)
            surplus = promoted(checks, pair, acks)
            old_master_returns(checks, pair, surplus)
            joins_by_checkpoint(checks, pair)
        finally:
            pair.stop()


def waits_for_a_name_server(checks, pair):
    """Starts the master before its name server: it must wait, because another broker could already have its log."""
    master = pair.master
    master.start()
    is_told = lambda: "no name server answers" in master.log.read_text()
    e2e.await_that("the master to say what it waits for", e2e.START_TIMEOUT, is_told)
    checks.check(master.status() is None, "an empty master begins no log before a name server answers", master.status())
    pair.name_server.start()
    master.await_role("LEADER")


def send(broker, number, properties="", body=b"x"):
    """Sends one message and returns the header of the answer."""
    fields = remoting.send_fields(TOPIC, f"UNIQ_KEY\x01{number:032X}\x02{properties}", queueId=number % QUEUES)
    with contextlib.closing(remoting.Connection(broker.address, SYNC_TIMEOUT)) as connection:
        return connection.call(remoting.SEND_MESSAGE, fields, body)[0]


def pull(broker, offset):
    """Pulls from queue 0 like a push consumer; returns the code of the answer and the broker id for the next pull."""
    fields = {
        "consumerGroup": GROUP,
        "topic": TOPIC,
        "queueId": 0,
        "queueOffset": offset,
        "maxMsgNums": 1,
        "sysFlag": SUSPEND | SUBSCRIPTION,
        "commitOffset": 0,
        "suspendTimeoutMillis": 15_000,
        "subscription": "*",
    }
    with contextlib.closing(remoting.Connection(broker.address, SYNC_TIMEOUT)) as connection:
        header, _ = connection.call(remoting.PULL_MESSAGE, fields)
    return header["code"], int(header["extFields"]["suggestWhichBrokerId"])


def joins_under_load(checks, pair):
    """Starts the slave with an empty disk while messages are sent; returns the acknowledged messages."""
    master, slave = pair.master, pair.slave
    remoting.create_topic(master.address, TOPIC, QUEUES)
    remoting.create_group(master.address, GROUP)
    prober = remoting.Prober([master.address], TOPIC)
    prober.start()
    acknowledged = lambda: len(prober.acks)
    e2e.await_that("the first messages", e2e.CATCH_UP_TIMEOUT, lambda: acknowledged() > MESSAGES)
    slave.start()
    slave.await_role("LEARNER")
    more = acknowledged() + MESSAGES
    e2e.await_that("more messages", e2e.CATCH_UP_TIMEOUT, lambda: acknowledged() > more)
    prober.stop()
    checks.check(not prober.failed, "no send fails while a slave joins", prober.failed[:3])
    remoting.commit_offset(master.address, GROUP, TOPIC, 0, 7)
    pair.await_registered(checks, "clusterList has BID 0 and 1", m=0, s=1)
    slave.await_all_of(master)

    def is_shown():
        told = master.ha_status()
        slaves = [(one["inSync"], one["diff"]) for one in told["haConnectionInfo"]]
        return told["master"] and told["inSyncSlaveNums"] == 1 and slaves == [(True, 0)]

    e2e.await_that("haStatus to show the slave in sync", e2e.LEADER_TIMEOUT, is_shown)
    told = remoting.ask(master.address, EXCHANGE_HA_INFO)[0]["extFields"]
    port = int(remoting.split(master.address)[1]) + 1
    checks.check(told["masterHaAddress"] == f"127.0.0.1:{port}", "the master replicates at listenPort + 1", told)
    status, code = slave.ha_status(), send(slave, 1)["code"]
    checks.check(not status["master"] and status["haClientRuntimeInfo"]["activated"], "haStatus of the slave", status)
    checks.check(code == remoting.SUCCESS, "what is sent to a slave is forwarded to its master", code)
    answer = pull(slave, remoting.queue_bounds(master.address, TOPIC, 0)[1])
    checks.check(answer == (PULL_RETRY_IMMEDIATELY, 0), "who waits at a slave is sent to its master", answer)
    return prober.acks


def strangers_are_refused(checks, pair):
    """Tests slaves of another cluster and of another broker name, and one whose disk holds a log of its own."""
    port = int(remoting.split(pair.master.address)[1]) + 1
    values = {"brokerRole": "SLAVE", "brokerId": 2, "haMasterAddress": f"127.0.0.1:{port}"}
    stranger = Broker(pair.folder, "stranger", pair.namesrv, iter(configured.free_ports(2)), **values)
    try:
        for cluster, name in (("OtherCluster", NAME), (CLUSTER, "broker-z")):
            stranger.start(brokerClusterName=cluster, brokerName=name)
            reason = f"not group {name} of cluster {cluster}"
            is_told = lambda reason=reason: reason in stranger.log.read_text()
            e2e.await_that(f"the master to refuse {name} of {cluster}", e2e.LEADER_TIMEOUT, is_told)
            stranger.kill()
            shutil.rmtree(stranger.data)
        learners = pair.master.status()["learners"]
        checks.check(len(learners) == 1, "a slave of another cluster or broker name is refused", learners)
        # Without name servers it starts a log of its own, because it cannot find out about the existing one.
        stranger.start(brokerRole="ASYNC_MASTER", brokerId=0, haMasterAddress=None, namesrvAddr="", brokerName=NAME)
        stranger.await_role("LEADER")
        stranger.kill()
        reason = stranger.refusal(brokerRole="SLAVE", brokerId=2, namesrvAddr=pair.namesrv)
        is_refused = "according to its log, this broker is the master of broker-a" in reason
        checks.check(is_refused, "so is one whose disk has a log of its own", reason)
    finally:
        stranger.kill()


def missing(pair, acks, broker):
    """Returns the messages that a broker lacks or has at other offsets."""
    found = set(e2e.consume_all(pair, TOPIC, QUEUES, broker.address))
    return [ack for ack in acks if ack not in found]


def master_is_gone(checks, pair, acks):
    """Kills the master: the slave must serve reads, and be a slave again afterwards."""
    master, slave = pair.master, pair.slave
    slave.await_all_of(master)
    end = remoting.queue_bounds(master.address, TOPIC, 0)[1]
    learners = master.status()["learners"]
    master.kill()
    pair.await_registered(checks, "without its master the slave stays registered", s=1)
    lost = missing(pair, acks, slave)
    checks.check(not lost, f"the slave has all {len(acks)} messages", f"{len(lost)} are missing, the first {lost[:3]}")

    def is_answered(question):
        try:
            return (question(),)
        except (OSError, remoting.Failed):
            return None

    asked = {
        "the committed offset": (lambda: remoting.committed_offset(slave.address, GROUP, TOPIC, 0), 7),
        "the end of a queue": (lambda: remoting.queue_bounds(slave.address, TOPIC, 0)[1], end),
    }
    for what, (question, expected) in asked.items():
        (answer,) = e2e.await_that(what, e2e.LEADER_TIMEOUT, lambda question=question: is_answered(question))
        checks.check(answer == expected, f"a slave without its master tells {what}", (answer, expected))
    answer = pull(slave, 0)
    checks.check(answer == (remoting.SUCCESS, 1), "and keeps its consumers", answer)
    code = send(slave, 2)["code"]
    checks.check(code == remoting.SERVICE_NOT_AVAILABLE, "and takes no message", code)
    slave.kill()
    e2e.await_that("the slave to leave the name server", e2e.LEADER_TIMEOUT, lambda: not pair.registered())
    slave.start()
    pair.await_registered(checks, "a slave that starts without its master registers", s=1)
    code, _ = pull(slave, 0)
    checks.check(code == remoting.SUCCESS, "and serves consumers", code)
    master.start()
    master.await_role("LEADER")
    slave.await_role("LEARNER")
    code = send(master, 3)["code"]
    slave.await_all_of(master)
    checks.check(
        code == remoting.SUCCESS and master.status()["learners"] == learners,
        "a master that comes back keeps its slave",
        (code, master.status()["learners"], learners),
    )


def sync_master(checks, pair):
    """Tests SYNC_MASTER with a slave, with a paused slave and without one."""
    master, slave = pair.master, pair.slave
    master.kill()
    master.start(brokerRole="SYNC_MASTER", inSyncReplicas=2, slaveTimeout=1500)
    master.await_role("LEADER")
    slave.await_role("LEARNER")
    stored = lambda: send(master, 10)["code"] == remoting.SUCCESS
    e2e.await_that("the slave to be in sync", e2e.CATCH_UP_TIMEOUT, stored)
    checks.check(stored(), "SYNC_MASTER: a message that the slave has is acknowledged")
    slave.signal(signal.SIGSTOP)
    # Its threads go on until one of them has handled the signal.
    os.waitpid(slave.process.pid, os.WUNTRACED)
    begin = time.monotonic()
    answer = send(master, 11)
    took = time.monotonic() - begin
    late = answer["code"] == FLUSH_SLAVE_TIMEOUT and "msgId" in answer["extFields"]
    checks.check(late and took > 1, f"a paused slave: stored, FLUSH_SLAVE_TIMEOUT after {took:.1f} s", answer)
    end = lambda: sum(remoting.queue_bounds(master.address, TOPIC, queue)[1] for queue in range(QUEUES))
    # Some messages are still stored until the master has noticed that the slave is gone.
    too_few = lambda: send(master, 12)["code"] == remoting.SYSTEM_ERROR
    e2e.await_that("the slave to be out of sync", SILENCE + SYNC_TIMEOUT, too_few)
    before, refused = end(), send(master, 13)
    says_so = refused["code"] == remoting.SYSTEM_ERROR and "in-sync replicas not enough" in refused["remark"]
    checks.check(says_so and end() == before, "too few in sync: nothing is stored", (refused, before, end()))
    code = send(master, 14, "WAIT\x01false\x02")["code"]
    checks.check(code == remoting.SUCCESS, "WAIT=false asks for no slave", code)
    slave.signal(signal.SIGCONT)
    e2e.await_that("the slave to be in sync again", e2e.CATCH_UP_TIMEOUT, stored)
    master.kill()
    slave.kill()
    (grpc_port,) = configured.free_ports(1)
    master.start(inSyncReplicas=None, slaveTimeout=None, grpcServerPort=grpc_port)
    master.await_role("LEADER")
    is_told = lambda: send(master, 15)["code"]
    codes = {is_told()}
    e2e.await_that("the absent slave", SYNC_TIMEOUT, lambda: codes.add(is_told()) or SLAVE_NOT_AVAILABLE in codes)
    before, answer = end(), send(master, 16)
    is_stored = answer["code"] == SLAVE_NOT_AVAILABLE and "msgId" in answer["extFields"] and end() == before + 1
    checks.check(is_stored and remoting.SUCCESS not in codes, "without its slave, a master stores and says so", answer)
    half = send(master, 17, "TRAN_MSG\x01true\x02PGROUP\x01P\x02")
    checks.check("in-sync replicas not enough" in half.get("remark", ""), "it refuses a transaction", half)
    before, refused = end(), backlogs.send_over_grpc(f"127.0.0.1:{grpc_port}", TOPIC)
    checks.check(b"in-sync replicas not enough" in refused and end() == before, "and a send over gRPC", refused)
    slave.start()
    slave.await_all_of(master)


def promoted(checks, pair, acks):
    """Makes the slave the master through its configuration file; returns the keys of messages that only the old master
    has."""
    master, slave = pair.master, pair.slave
    slave.kill()
    # SYNC_MASTER waits for the slave until it counts as gone.
    is_alone = lambda: send(master, 99)["code"] == SLAVE_NOT_AVAILABLE
    e2e.await_that("the master to go on alone", e2e.LEADER_TIMEOUT, is_alone)
    surplus = [number for number in range(100, 100 + SURPLUS) if send(master, number)["code"] == SLAVE_NOT_AVAILABLE]
    reason = slave.refusal(brokerRole="ASYNC_MASTER", brokerId=0)
    checks.check("the master of broker-a is running" in reason, "no second master while the first one runs", reason)
    master.kill()
    slave.start()
    slave.await_role("LEADER")
    pair.await_registered(checks, "the slave is the master", s=0)
    lost = missing(pair, acks, slave)
    checks.check(not lost, "it has all that it had", f"{len(lost)} are missing, the first {lost[:3]}")
    code = send(slave, 200)["code"]
    checks.check(code == remoting.SUCCESS, "and takes messages", code)
    slave.kill()
    # Moves to another address than the one the old master knows.
    slave.start(haListenPort=int(remoting.split(slave.http)[1]) + 1)
    slave.await_role("LEADER")
    return surplus


def old_master_returns(checks, pair, surplus):
    """Restarts the old master with its old file: it must become a slave, copy the new log and never acknowledge a
    message by itself."""
    master, slave = pair.master, pair.slave
    prober = remoting.Prober([master.address], TOPIC)
    prober.start()
    master.start()
    master.await_role("LEARNER")
    pair.await_registered(checks, "the old master comes back as a slave by itself", s=0, m=1)
    e2e.await_that("what it is sent to be forwarded", e2e.LEADER_TIMEOUT, lambda: prober.acks)
    prober.stop()
    lost = missing(pair, prober.acks, slave)
    checks.check(not lost, "and acknowledges nothing that the new one does not have", lost[:3])
    is_told = "was made master of broker-a in place of this one" in master.log.read_text()
    checks.check(is_told, "it says why", f"see {master.log}")
    master.await_all_of(slave)
    here, there = (set(e2e.consume_all(pair, TOPIC, QUEUES, broker.address)) for broker in (master, slave))
    checks.check(here == there, "and has the log of the new master", f"{len(here ^ there)} messages differ")
    kept = master.data / "commitlog" / "before-joining-1"
    code, output, errors = tools.raftmq("log", "export", "--topic", TOPIC, kept)
    there = {json.loads(line)["msgId"] for line in output.splitlines()}
    lost = [number for number in surplus if f"{number:032X}" not in there]
    is_kept = code == 0 and len(surplus) == SURPLUS and not lost
    checks.check(is_kept, "what only it had is kept beside, and `raftmq log export` prints it", (lost, errors))


def joins_by_checkpoint(checks, pair):
    """Replaces the lost slave by one with an empty disk; the master no longer has the beginning of the log."""
    slave, master = pair.master, pair.slave
    lost = master.status()["learners"]
    slave.kill()
    shutil.rmtree(slave.data)
    codes = {send(master, number, body=b"x" * LARGE_BYTES)["code"] for number in range(1000, 1000 + LARGE)}
    checks.check(codes == {remoting.SUCCESS}, "ASYNC_MASTER waits for no slave", codes)
    remoting.ask(master.address, remoting.DELETE_EXPIRED_COMMITLOG)
    purged = lambda broker: broker.status()["purgedIndex"] or 0
    e2e.await_that("the master to delete files", e2e.LEADER_TIMEOUT, lambda: purged(master) > 0)
    # Without a data folder a broker takes its role from its file.
    slave.start(brokerRole="SLAVE", brokerId=1)
    slave.await_role("LEARNER")
    slave.await_all_of(master)
    learners = master.status()["learners"]
    is_replaced = len(learners) == 1 and learners[0]["id"] != lost[0]["id"]
    checks.check(is_replaced, "a new disk takes the place of the lost one", (lost, learners))
    checks.check(purged(slave) > 0, "a slave begins behind what its master has deleted", slave.status())
    here, there = (set(e2e.consume_all(pair, TOPIC, QUEUES, broker.address)) for broker in (slave, master))
    newest = f"{999 + LARGE:032X}"
    # The slave's log may begin later than the master's.
    is_part = here <= there and newest in {key for key, *_ in here}
    checks.check(is_part, "and has the messages after it", f"{len(here - there)} of {len(here)} are unknown")
    table = json.loads(remoting.ask(slave.address, remoting.GET_ALL_CONSUMER_OFFSETS)[1])
    offsets = table["offsetTable"].get(f"{TOPIC}@{GROUP}")
    checks.check(offsets == {"0": 7}, "and the same offsets", offsets)


if __name__ == "__main__":
    e2e.main(run)
