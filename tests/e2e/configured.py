"""Brokers with their own properties files, for scripts that need settings or disks that `raftmq local` does not offer.
They support the operations of a cluster in `cluster.py`."""

import contextlib
import json
import pathlib
import random
import signal
import socket
import subprocess

import cluster as e2e
from remoting import tls_context

# Ports below the ephemeral range, so that no outgoing connection holds one, and below those of `raftmq local`, which
# reserves none. No two differ by two, because a broker also listens two below its port.
PORTS = range(15000, 30900, 4)
# Ports that one broker needs: remoting, Raft, HTTP, name server.
PORTS_PER_BROKER = 4

# A super user, and the settings with which brokers know it and enforce access control.
ROOT = ("root", "secret-of-root")
SECURED = {
    "authenticationEnabled": "true",
    "authorizationEnabled": "true",
    "innerClientAuthenticationCredentials": json.dumps({"accessKey": ROOT[0], "secretKey": ROOT[1]}),
}


class Brokers(e2e.Cluster):
    """A group of brokers, each a child process of this script. `settings` go into every properties file.

    The data of node n1 is in `data/n1` below the folder, its log in `n1.log`.
    """

    def __init__(self, folder, settings, count=3):
        super().__init__(folder)
        self.settings = settings
        if inner := json.loads(settings.get("innerClientAuthenticationCredentials", "{}")):
            self.credentials = (inner["accessKey"], inner["secretKey"])
        if settings.get("tls.server.mode") == "enforcing":
            self.tls = tls_context()
        self.processes = {}
        # Processes that ended without being killed, as (name, exit code).
        self.deaths = []
        ports = free_ports(count * (PORTS_PER_BROKER + 1))
        self.all_nodes = {}
        for number in range(count):
            remoting, raft, http, name_server = ports[number * PORTS_PER_BROKER :][:PORTS_PER_BROKER]
            name = f"n{number + 1}"
            self.all_nodes[name] = {
                "name": name,
                "address": f"127.0.0.1:{remoting}",
                "raftAddress": f"127.0.0.1:{raft}",
                "httpAddress": f"127.0.0.1:{http}",
                "grpcAddress": f"127.0.0.1:{ports.pop()}",
                "nameServerPort": name_server,
                "dataDir": str(self.data / name),
            }

    def start(self):
        """Starts all nodes and waits until they are ready and one leads."""
        for name in self.all_nodes:
            self.restart(name)
        self.await_ready()

    def await_ready(self):
        """Waits until all nodes are ready and one leads."""

        def is_ready():
            self.note_deaths()
            if self.deaths:
                raise e2e.Broken(f"ended: {self.deaths}, see {self.folder}/*.log")
            all_of = [self.status(name) for name in self.all_nodes]
            return all(status and status["ready"] for status in all_of) and self.leader()

        e2e.await_that("the brokers to be ready", e2e.START_TIMEOUT, is_ready)

    def restart(self, name):
        """Starts a node that is not running."""
        path = self.folder / f"{name}.conf"
        path.write_text(self.properties(name), encoding="utf-8")
        pathlib.Path(self.all_nodes[name]["dataDir"]).mkdir(parents=True, exist_ok=True)
        with open(self.log_of(name), "ab") as log:
            self.processes[name] = subprocess.Popen(
                [self.binary_of(name), "broker", "-c", str(path)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                preexec_fn=e2e.end_with_parent,
                **self.launch(name),
            )

    def log_of(self, name):
        """Returns the log file of a node."""
        return self.folder / f"{name}.log"

    def binary_of(self, _name):
        """Returns the program that a node runs."""
        return e2e.binary()

    def launch(self, _name):
        """Returns additional arguments of `subprocess.Popen` for a node."""
        return {}

    def properties(self, name):
        """Returns the contents of a node's properties file."""
        node = self.all_nodes[name]
        peers = ";".join(f"{peer['name']}-{peer['raftAddress']}" for peer in self.all_nodes.values())
        store = pathlib.Path(node["dataDir"]) / "store"
        own = {
            "brokerClusterName": "E2eCluster",
            "brokerName": "E2eBroker",
            "brokerIP1": "127.0.0.1",
            "bindAddress": "127.0.0.1",
            "listenPort": node["address"].rsplit(":", 1)[1],
            "httpPort": node["httpAddress"].rsplit(":", 1)[1],
            "embeddedNamesrvPort": node["nameServerPort"],
            "storePathRootDir": store,
            "storePathCommitLog": store / "commitlog",
            "enableDLegerCommitLog": "true",
            "dLegerGroup": "E2eBroker",
            "dLegerPeers": peers,
            "dLegerSelfId": name,
            # The usage of the machine's disk must not matter. Earlier releases do not raise the other two with the first.
            "diskMaxUsedSpaceRatio": 99,
            "diskSpaceCleanForciblyRatio": 99,
            "diskSpaceWarningLevelRatio": 99,
        }
        own["grpcServerPort"] = node.get("grpcAddress", ":0").rsplit(":", 1)[1]
        return "".join(f"{key}={value}\n" for key, value in {**own, **self.settings}.items())

    def nodes(self):
        """Returns the nodes by name, with the process ids of those that are running."""
        self.note_deaths()
        # Copied, because loads call this from their own threads while nodes are stopped and started.
        pids = {name: process.pid for name, process in list(self.processes.items())}
        return {name: {**node, "pid": pids.get(name)} for name, node in self.all_nodes.items()}

    def description(self):
        """Returns what local.json contains for `raftmq local`."""
        nodes = list(self.nodes().values())
        return {"nodes": nodes, "nameServer": f"127.0.0.1:{nodes[0]['nameServerPort']}"}

    def note_deaths(self):
        """Records processes that have ended by themselves."""
        for name, process in list(self.processes.items()):
            if process.poll() is not None and self.processes.get(name) is process:
                self.processes.pop(name, None)
                self.deaths.append((name, process.returncode))

    def signal(self, names, number):
        """Sends nodes a signal that does not end them."""
        for name in names:
            e2e.send_signal(self.processes[name], number)

    def kill(self, *names):
        """Kills nodes with SIGKILL, all at once."""
        self.end(names, signal.SIGKILL)

    def end(self, names, number):
        """Sends nodes a signal and waits until they have ended."""
        self.note_deaths()
        ending = [self.processes.pop(name) for name in names]
        for process in ending:
            process.send_signal(number)
        for process in ending:
            process.wait(e2e.STOP_TIMEOUT)

    def stop(self):
        """Stops the nodes that are running."""
        self.note_deaths()
        names = list(self.processes)
        try:
            self.end(names, signal.SIGTERM)
        except subprocess.TimeoutExpired:
            self.end([name for name in names if name in self.processes], signal.SIGKILL)

    def metric(self, name, metric):
        """Returns the sum of a metric's series at a node."""
        return sum(value for series, value in self.metrics(name) if series.split("{")[0] == metric)

    def metrics(self, name):
        """Returns the metrics of a node, as (series, value)."""
        text = e2e.http_get(self.all_nodes[name]["httpAddress"], "/metrics", self.credentials)
        if text is None:
            raise e2e.Broken(f"{name} shows no metrics")
        lines = [line.rsplit(" ", 1) for line in text.decode().splitlines() if line[:1] not in ("#", "")]
        return [(series, float(value)) for series, value in lines]


def free_ports(count):
    """Returns ports that are neither in use nor reserved by another script."""
    held = []
    with contextlib.ExitStack() as stack:
        candidates = list(PORTS)
        random.shuffle(candidates)
        for port in candidates:
            # Reserved first: trying a port of another script would keep its server from binding it.
            if not e2e.reserve(port):
                continue
            listener = stack.enter_context(socket.socket())
            try:
                listener.bind(("127.0.0.1", port))
            except OSError:
                continue
            held.append(port)
            if len(held) == count:
                return held
    raise e2e.Broken(f"no {count} free ports in {PORTS}")


@contextlib.contextmanager
def running_brokers(settings, prepare=None, count=3):
    """Yields brokers that are ready, and stops them in any case. `prepare(brokers)` is a context manager, entered
    before the start and left after the stop."""
    with e2e.temporary_folder() as folder:
        brokers = Brokers(folder, settings, count)
        with prepare(brokers) if prepare else contextlib.nullcontext():
            try:
                brokers.start()
                yield brokers
            finally:
                brokers.stop()


def share_name_server(brokers):
    """A `prepare` for `running_brokers`, with which all brokers register at the name server of the first."""
    brokers.settings = {**brokers.settings, "namesrvAddr": brokers.name_server()}
    return contextlib.nullcontext()


def run_tool(*command):
    """Runs a system tool that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode != 0:
        raise e2e.Broken(f"{' '.join(command)}: {done.stdout}{done.stderr}".strip())
