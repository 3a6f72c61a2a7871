"""Two machines that are network namespaces with one link between them. Needs root."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import archived
import cluster as e2e
from configured import run_tool
from networks.laptop import entered

HERE, THERE = "10.202.0.1", "10.202.0.2"
PUBLIC = "203.0.113.9"


class Machines(contextlib.ExitStack):
    """Until it is closed, the test runs on the machine `HERE`."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.enter_context(entered(None))
        with entered(None):
            self.namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self.callback(os.close, self.namespace)
        other = f"/proc/{os.getpid()}/fd/{self.namespace}"
        run_tool("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", other)
        self.bring_up(HERE)
        run_tool("ip", "route", "add", PUBLIC, "dev", "eth0")
        with self.there():
            self.bring_up(THERE)
            run_tool("ip", "address", "add", f"{PUBLIC}/32", "dev", "eth0")

    @staticmethod
    def bring_up(address: str) -> None:
        run_tool("ip", "link", "set", "lo", "up")
        run_tool("ip", "address", "add", f"{address}/24", "dev", "eth0")
        run_tool("ip", "link", "set", "eth0", "up")

    @contextlib.contextmanager
    def there(self) -> Iterator[None]:
        with entered(self.namespace):
            yield

    @contextlib.contextmanager
    def in_public(self) -> Iterator[None]:
        """Like `there`, but connections come from a public address."""
        with self.there():
            run_tool("ip", "route", "add", HERE, "dev", "eth0", "src", PUBLIC)
            try:
                yield
            finally:
                run_tool("ip", "route", "del", HERE)

    def start(self, name: str, *words: str, **keys: object) -> "subprocess.Popen[bytes]":
        """Starts a broker with these keys, and its data and log output under this name."""
        usual = {"storePathRootDir": self.folder / name, "brokerName": "a", "diskSpaceWarningLevelRatio": 99}
        file = self.folder / f"{name}.conf"
        file.write_text("".join(f"{key}={value}\n" for key, value in (usual | keys).items()))
        process: subprocess.Popen[bytes] = self.enter_context(
            archived.background(self.folder / f"{name}.log", "broker", "-c", file, *words)
        )
        return process

    def await_line(self, name: str, words: str) -> None:
        log = self.folder / f"{name}.log"
        e2e.await_that(f"{name} to say: {words}", e2e.START_TIMEOUT, lambda: words in log.read_text())

    def has(self, name: str, text: str) -> bool:
        """Whether the data folder of a broker contains a text."""
        return subprocess.run(["grep", "-rqF", text, self.folder / name], check=False).returncode == 0


def command(line: str, **variables: str) -> "subprocess.CompletedProcess[str]":
    words = [e2e.binary(), *line.split()]
    return subprocess.run(words, env=os.environ | variables, capture_output=True, text=True, timeout=90, check=False)


def await_success(line: str, **variables: str) -> None:
    e2e.await_that(line, e2e.START_TIMEOUT, lambda: command(line, **variables).returncode == 0)
