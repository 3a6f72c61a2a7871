"""The old brokers, the new ones and a stock client, for the tests of `raftmq import`."""

import contextlib
import json
import os
import re
import subprocess

import cluster as e2e
import configured
import java
import remoting

CLUSTER, BROKER_NAME = "RaftCluster", java.DLedgerCluster.BROKER_NAME
# The class paths of the releases.
SERVERS = {"5.5": "server", "4.9": "server49", "4.7": "server47"}
SET_REQUEST_MODE, GET_HA_STATUS = 401, 907
JVM_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:-UseG1GC -XX:+UseSerialGC -Dfile.encoding=UTF-8 -Dcompat.level=WARN"
# Unit: seconds.
TIMEOUT = 120

TRANSACTIONS = {"transactionCheckInterval": 1000, "transactionTimeOut": 1000, "transactionCheckMax": 1000}
# Small files, so that there are several of each kind, and patience with a busy machine.
OLD_SETTINGS = {
    "brokerClusterName": CLUSTER,
    "brokerName": BROKER_NAME,
    "mappedFileSizeCommitLog": 1 << 20,
    "mappedFileSizeConsumeQueue": 20 * 50,
    "mapperFileSizeBatchConsumeQueue": 46 * 4,
    "mappedFileSizeTimerLog": 1 << 20,
    "maxHashSlotNum": 1000,
    "maxIndexNum": 100_000,
    "brokerFastFailureEnable": "false",
    "osPageCacheBusyTimeOutMills": 9000,
    **TRANSACTIONS,
}


def short_lived_jvms(release):
    """Selects the release of the brokers, and options with which JVMs take little processor time."""
    os.environ |= {"COMPAT_SERVER": SERVERS[release], "COMPAT_JAVA_OPTS": JVM_OPTIONS}


def table(text):
    """Parses RocketMQ's JSON, whose numeric keys have no quotes."""
    return json.loads(re.sub(r"([{,]\s*)(\d+):", r'\1"\2":', text))


def ask_table(address, code):
    return table(remoting.ask(address, code, timeout=TIMEOUT)[1].decode())


def use_pops(address, topic, group):
    mode = {"topic": topic, "consumerGroup": group, "mode": "POP", "popShareQueueNum": 0}
    remoting.ask(address, SET_REQUEST_MODE, body=json.dumps(mode).encode(), timeout=TIMEOUT)


def eventually(what, attempt):
    """Repeats a request until it has a true result, which is returned."""
    failure = None

    def succeeds():
        nonlocal failure
        try:
            return attempt()
        except (OSError, remoting.Failed) as error:
            failure = error

    try:
        return e2e.await_that(what, TIMEOUT, succeeds)
    except e2e.Broken as error:
        raise e2e.Broken(f"{error}; the last failure: {failure}") from None


class OldGroup(java.DLedgerCluster):
    """Three DLedger brokers. Leaving the context kills them and their name server."""

    def __init__(self, folder, settings):
        super().__init__(folder, "384m", [f"{key}={value}" for key, value in {**OLD_SETTINGS, **settings}.items()])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill_all()
        if self.name_server_process:
            self.name_server_process.kill()

    def kill_all(self):
        for program in self.programs.values():
            program.process.kill()
        for program in self.programs.values():
            program.process.wait()

    def restart_as_saved(self):
        """Starts the brokers with their configuration files as they have left them."""
        for name in self.programs:
            self.programs[name] = java.program(self.folder, name, "again", self.folder / name, heap=self.heap)

    def store(self, name):
        return self.folder / name / "store"

    def stores(self):
        """Returns the folders to import."""
        return [self.store(name) for name in self.programs]


class OldPair(OldGroup):
    """The master n0 and its slave n1."""

    def launch(self, name):
        role = {"n0": ["brokerRole=SYNC_MASTER"], "n1": ["brokerRole=SLAVE", "brokerId=1"]}.get(name)
        if role:
            arguments = [self.folder / name, self.ports[int(name[1:])], self.name_server(), *self.settings, *role]
            self.programs[name] = java.program(self.folder, name, "broker", *arguments, heap=self.heap)

    def is_complete(self):
        for broker in self.programs.values():
            broker.must_run()
        if len(java.registered(self.name_server()) or {}) < 2:
            return False
        with contextlib.suppress(OSError, remoting.Failed):
            return bool(ask_table(self.address("n0"), GET_HA_STATUS)["haConnectionInfo"])

    def stores(self):
        return [self.store("n0")]


class NewGroup(configured.Brokers):
    """Three brokers that are not running yet. The import fills n1. Leaving the context stops them."""

    def __init__(self, folder, **settings):
        folder.mkdir()
        super().__init__(folder, settings)
        self.name_servers = ";".join(f"127.0.0.1:{node['nameServerPort']}" for node in self.all_nodes.values())
        names = {"brokerClusterName": CLUSTER, "brokerName": BROKER_NAME, "dLegerGroup": BROKER_NAME}
        self.settings = {**names, **TRANSACTIONS, "namesrvAddr": self.name_servers, **settings}
        self.store = self.data / "n1/store"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def conf(self):
        path = self.folder / "n1.conf"
        path.write_text(self.properties("n1"), encoding="utf-8")
        return path

    def import_command(self, *arguments):
        return [e2e.binary(), "import", "-c", self.conf(), *arguments]

    def run_import(self, *arguments):
        return run(*self.import_command(*arguments))

    def report(self, *arguments):
        """Returns the report of an import that must succeed."""
        return json.loads(must(*self.import_command(*arguments, "-o", "json")))

    def follow(self, *stores):
        """Starts an import that follows, and returns it when it has caught up."""
        (self.folder / "follow.out").unlink(missing_ok=True)
        follower = java.Program(self.folder, "follow", self.import_command("--follow", *stores))
        e2e.await_that("the import to catch up", TIMEOUT, lambda: follower.must_run() or "caught up" in follower.text())
        return follower

    def start_first(self):
        self.restart("n1")

        def leads():
            self.note_deaths()
            if self.deaths:
                raise e2e.Broken(f"n1 has ended: {self.log_of('n1').read_text()[-2000:]}")
            return self.leader() and self.status("n1")["ready"]

        e2e.await_that("the imported broker to lead", e2e.START_TIMEOUT, leads)

    def add_others(self):
        for name in ("n2", "n3"):
            self.restart(name)
            e2e.await_that(f"{name} to start", e2e.START_TIMEOUT, lambda name=name: self.status(name))
            own, other = (self.all_nodes[node]["httpAddress"] for node in ("n1", name))
            must(e2e.binary(), "admin", "add", "--address", own, other)
        self.await_ready()

    def leader_address(self):
        return self.all_nodes[self.await_leader()]["address"]


def run(*command):
    words = [str(word) for word in command]
    return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False)


def must(*command):
    done = run(*command)
    if done.returncode != 0:
        raise e2e.Broken(f"{' '.join(done.args[1:])}: {done.stdout}{done.stderr}")
    return done.stdout


class Steps:
    """The Java client, which makes one call at a time. Steps.java lists the commands."""

    def __init__(self, folder, name_server, group):
        with open(folder / "steps.out", "ab") as errors:
            self.process = subprocess.Popen(
                [java.COMPAT / "run.sh", "import", "compat.Steps", name_server, BROKER_NAME, group],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                encoding="utf-8",
                env={**os.environ, "COMPAT_LOGS": str(folder)},
                preexec_fn=e2e.end_with_parent,
            )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def __call__(self, *words):
        print(*words, sep="\t", file=self.process.stdin, flush=True)
        for line in self.process.stdout:
            if line.startswith("{"):
                answer = json.loads(line)
                if "error" in answer:
                    raise remoting.Failed(f"{words}: {answer['error']}")
                return answer["result"]
        raise e2e.Broken("the Java client has ended; see steps.out")

    def await_route(self, topic, queues, leader):
        eventually(f"the route of {topic}", lambda: self("route", topic) == f"{queues} {leader}")
