"""The servers whose data is recorded: a name server, a Raft group of three, and a master with its slave.

Members store their addresses, so these are fixed, on a loopback address that nothing else uses. libfaketime sets the
servers' wall clock, so that retention, timers and locks behave the same in any year.
"""

import base64
import contextlib
import fcntl
import functools
import json
import os
import shlex
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

import cluster as e2e
import remoting

HOST = "127.86.68.5"
NAME_SERVER = f"{HOST}:8690"

# In libfaketime's notation, a clock with "@" runs and one without stands still.
PREPARATION = "@2026-01-01 11:00:00"
FIRST_RUN = "@2026-01-01 12:00:00"
SECOND_RUN = "@2026-01-01 12:00:30"
# The queue locks of both runs, which last 60 s, are still held.
JUST_AFTER = "2026-01-01 12:00:59"
NEXT_DAY = "@2026-01-02 12:00:00"


@dataclass(frozen=True)
class Broker:
    name: str
    group: str
    port: int
    keys: str

    @property
    def address(self) -> str:
        return f"{HOST}:{self.port}"

    @property
    def http(self) -> str:
        return f"{HOST}:{self.port + 2}"

    @property
    def grpc(self) -> str:
        return f"{HOST}:{self.port + 4}"


RAFT = f"enableDLegerCommitLog=true dLegerPeers=n0-{HOST}:8611;n1-{HOST}:8621;n2-{HOST}:8631"
BROKERS = [
    Broker("n0", "raft", 8610, f"{RAFT} dLegerSelfId=n0"),
    Broker("n1", "raft", 8620, f"{RAFT} dLegerSelfId=n1"),
    Broker("n2", "raft", 8630, f"{RAFT} dLegerSelfId=n2"),
    Broker("master", "pair", 8640, "brokerId=0 brokerRole=ASYNC_MASTER"),
    Broker("slave", "pair", 8650, "brokerId=1 brokerRole=SLAVE slaveReadEnable=true"),
]
GROUPS = ["raft", "pair"]
# How full the disk of the tests is must not decide what the brokers delete.
SHARED_KEYS = f"""
    bindAddress={HOST} namesrvAddr={NAME_SERVER} mappedFileSizeCommitLog=1048576 commitLogPreallocateBytes=65536
    cleanFileForciblyEnable=false recallMessageEnable=true transactionTimeOut=3600000 transactionCheckInterval=1000
    consoleWriteEnable=true liteTtlCheckInterval=200 diskMaxUsedSpaceRatio=95
"""
ARCHIVE_KEY = base64.b64encode(b"the key of the recorded archive.")
ENCRYPTED = "archiveEncryptionKeyPath=archive.keys"
# Brokers know who calls, but refuse only those who manage users without the right.
INNER_USER = ("inner", "secret-of-inner")
AUDITED = f"""
    authenticationEnabled=true authorizationEnabled=true authAuditOnly=true
    innerClientAuthenticationCredentials={{"accessKey":"{INNER_USER[0]}","secretKey":"{INNER_USER[1]}"}}
"""


def request(address: str, path: str, method: str = "GET") -> tuple[HTTPResponse, str]:
    with contextlib.closing(HTTPConnection(address, timeout=e2e.LEADER_TIMEOUT)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        return response, response.read().decode()


def answers(address: str, path: str) -> bool:
    try:
        return request(address, path)[0].status == 200
    except OSError:
        return False


@functools.cache
def clock_environment(clock: str) -> dict[str, str]:
    # The program faketime would not pass signals on, so it is only asked for its library.
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    faked = {"LD_PRELOAD": library, "FAKETIME": clock, "FAKETIME_DONT_FAKE_MONOTONIC": "1", "TZ": "UTC"}
    # The allocator's thread waits for a time of the wall clock. With one in the past, it would keep a core busy.
    return faked | {"_RJEM_MALLOC_CONF": "background_thread:false"}


class Deployment:
    """Keeps its data in `folder`/data, and configuration and logs in `folder`.

    If there is a `folder`/bucket, the brokers keep their archive in it.
    """

    def __init__(self, program: str, folder: Path) -> None:
        self.program = program
        self.folder = folder
        self.brokers = BROKERS
        # Takes the place of variables that the servers get.
        self.environment: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def configure(self, more_keys: str = ENCRYPTED) -> None:
        """Writes the file NAME.conf of each server."""
        files = {"namesrv": f"bindAddress={HOST} listenPort={remoting.split(NAME_SERVER)[1]} kvConfigPath=data/kv.json"}
        for broker in self.brokers:
            files[broker.name] = f"""
                {SHARED_KEYS} brokerName={broker.group} listenPort={broker.port} httpPort={broker.port + 2}
                grpcServerPort={broker.port + 4} storePathRootDir=data/{broker.name} {broker.keys} {more_keys}
            """
            if (self.folder / "bucket").exists():
                files[broker.name] += f"archiveUrl={(self.folder / 'bucket').as_uri()}"
        for name, keys in files.items():
            (self.folder / f"{name}.conf").write_text("\n".join(keys.split()))
        (self.folder / "archive.keys").touch(0o600)
        (self.folder / "archive.keys").write_bytes(ARCHIVE_KEY)

    @contextlib.contextmanager
    def running(self, clock: str, more_keys: str = ENCRYPTED) -> Iterator[None]:
        """Starts the servers and waits until they serve. In the end it kills those that still run."""
        with self.started(clock, more_keys):
            self.settle()
            yield

    @contextlib.contextmanager
    def started(self, clock: str, more_keys: str = ENCRYPTED) -> Iterator[None]:
        """Does the same without waiting."""
        with Path(tempfile.gettempdir(), f"raftmq-test-promises-{os.getuid()}").open("w") as ports:
            fcntl.flock(ports, fcntl.LOCK_EX)
            try:
                self.configure(more_keys)
                self.start("namesrv", "namesrv", clock)
                for broker in self.brokers:
                    self.start(broker.name, "broker", clock)
                yield
            finally:
                self.stop(signal.SIGKILL)

    def start(self, name: str, command: str, clock: str) -> None:
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [self.program, command, "-c", f"{name}.conf"],
                cwd=self.folder,
                env=clock_environment(clock) | self.environment,
                stdout=log,
                stderr=log,
                preexec_fn=e2e.end_with_parent,
            )

    def stop(self, how: signal.Signals) -> None:
        for process in self.processes.values():
            process.send_signal(how)
        for process in self.processes.values():
            process.wait(e2e.STOP_TIMEOUT)
            # A killed process leaves these behind, and libfaketime would fail in the next one with the same id.
            for name in ("faketime_shm", "sem.faketime_sem"):
                Path(f"/dev/shm/{name}_{process.pid}").unlink(missing_ok=True)

    def settle(self) -> None:
        """Waits until every broker is ready, is registered and has applied the whole log of its group."""
        e2e.await_that(f"the servers in {self.folder}", e2e.START_TIMEOUT, self.is_settled)

    def is_settled(self) -> bool:
        for name, process in self.processes.items():
            if process.poll() is not None:
                raise e2e.Broken(f"{name} ended:\n{(self.folder / f'{name}.log').read_text()[-2000:]}")
        if not all(answers(broker.http, "/readyz") for broker in self.brokers):
            return False
        for group in GROUPS:
            states = [json.loads(request(broker.http, "/status")[1]) for broker in self.members(group)]
            indexes = {state[index] for state in states for index in ("lastIndex", "appliedIndex")}
            registered = self.registered(group)
            if len(indexes) > 1 or len(registered) < len(states) or "0" not in registered:
                return False
        return True

    def await_catalog(self) -> None:
        """Waits until every broker name has the newest catalog."""

        def is_current() -> bool:
            with contextlib.suppress(subprocess.CalledProcessError):
                names = json.loads(self.run("cluster catalog --output json"))["names"]
                return {name["name"]: name["state"] for name in names} == dict.fromkeys(GROUPS, "current")
            return False

        e2e.await_that("the catalog", e2e.CATCH_UP_TIMEOUT, is_current)

    def members(self, group: str) -> list[Broker]:
        return [broker for broker in self.brokers if broker.group == group]

    def leading(self, group: str) -> Broker:
        address = self.leader(group)
        return next(broker for broker in self.brokers if broker.address == address)

    def registered(self, group: str) -> dict[str, str]:
        """Returns the addresses of a group by broker id. Each broker name has a topic of the same name."""
        try:
            _, route = remoting.ask(NAME_SERVER, remoting.GET_ROUTE, {"topic": group, "acceptStandardJsonOnly": "true"})
        except (OSError, remoting.Failed):
            return {}
        return dict(json.loads(route)["brokerDatas"][0]["brokerAddrs"])

    def leader(self, group: str) -> str:
        return str(e2e.await_that("a leader", e2e.LEADER_TIMEOUT, lambda: self.registered(group).get("0")))

    def run(self, command: str, check: bool = True) -> str:
        """Returns the output of `raftmq COMMAND`."""
        return subprocess.run(
            [self.program, *shlex.split(command)],
            cwd=self.folder,
            env={"HOME": str(self.folder), "RAFTMQ_NAMESRV": NAME_SERVER},
            stdout=subprocess.PIPE,
            text=True,
            check=check,
        ).stdout

    def lines(self, command: str) -> list[Any]:
        """Returns the values of a command that prints one in each line."""
        return [json.loads(line) for line in self.run(f"{command} --output json").splitlines()]
