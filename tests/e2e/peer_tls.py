"""Brokers that each have a certificate from `raftmq tls`, and the steps of broker/docs/security.md."""

import hashlib
import signal
import subprocess
from pathlib import Path

import cluster as e2e
import configured
import remoting

UPDATE_BROKER_CONFIG = 25
GROUP = ("--cluster", "E2eCluster", "--broker-name", "E2eBroker")
TIMEOUT = 60
# A busy machine must not cause an election.
CALM = {"raftHeartbeatIntervalMs": "300", "raftElectionTimeoutMinMs": "1500", "raftElectionTimeoutMaxMs": "2500"}


def raftmq(*arguments: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
    done = subprocess.run([e2e.binary(), *arguments], capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0 or not check, done.stderr
    return done


def replace(path: Path, text: str) -> None:
    """Replaces a file in one step."""
    beside = path.with_suffix(".new")
    beside.write_text(text)
    beside.replace(path)


class CertifiedBrokers(configured.Brokers):
    """Node n1 uses `n1.crt`, `n1.key` and `trust.crt` in the folder. `own_settings` are keys of single nodes."""

    def __init__(self, folder: Path, settings: dict[str, str], count: int = 3) -> None:
        super().__init__(folder, settings, count)
        self.own_settings: dict[str, dict[str, str]] = {name: {} for name in self.all_nodes}
        self.trust_file = folder / "trust.crt"
        self.issued = 0
        self.ca = self.make_ca("ca")
        self.trust(self.ca)
        self.renew(self.ca)

    def make_ca(self, name: str) -> Path:
        raftmq("tls", "ca", "--dir", self.folder / name)
        return self.folder / name

    def trust(self, *authorities: Path) -> None:
        replace(self.trust_file, "".join((ca / "ca.crt").read_text() for ca in authorities))

    def issue(self, ca: Path, name: str, *options: str) -> None:
        """Replaces the certificate and the key of a server."""
        self.issued += 1
        raftmq("tls", "issue", f"{name}-{self.issued}", "--dir", ca, "--host", "127.0.0.1", *options)
        for kind in ("crt", "key"):
            (ca / f"{name}-{self.issued}.{kind}").replace(self.folder / f"{name}.{kind}")

    def renew(self, ca: Path) -> None:
        for name in self.all_nodes:
            self.issue(ca, name, *GROUP, "--node", name)

    def files(self, name: str) -> dict[str, Path]:
        return {
            "raftTlsCertPath": self.folder / f"{name}.crt",
            "raftTlsKeyPath": self.folder / f"{name}.key",
            "raftTlsTrustCertPath": self.trust_file,
        }

    def properties(self, name: str) -> str:
        own = {**self.files(name), **self.own_settings[name]}
        return str(super().properties(name)) + "".join(f"{key}={value}\n" for key, value in own.items())

    def change(self, key: str, value: str, *names: str) -> None:
        """Changes a key of running brokers, by default of all."""
        for name in names or self.all_nodes:
            address, line = self.all_nodes[name]["address"], f"{key}={value}".encode()
            remoting.ask(address, UPDATE_BROKER_CONFIG, {}, line, TIMEOUT, credentials=self.credentials, tls=self.tls)
            self.own_settings[name][key] = value

    def bounce(self, name: str) -> None:
        self.end([name], signal.SIGTERM)
        self.restart(name)
        self.await_caught_up(name)

    def await_files(self) -> None:
        """Waits until every broker has its present files in force."""

        def has_them(name: str) -> bool:
            files = {key: path for key, path in self.files(name).items() if path.suffix == ".crt"}
            digests = {key: hashlib.sha256(path.read_bytes()).hexdigest() for key, path in files.items()}
            return bool((status := self.status(name)) and status["security"]["digests"] == digests)

        e2e.await_that("the files to be reloaded", TIMEOUT, lambda: all(map(has_them, self.all_nodes)))

    def transports(self, name: str) -> set[str]:
        """Returns which of plain and tls a broker uses with the others."""
        found = dict(self.metrics(name))
        return {kind for kind in ("plain", "tls") if found.get(f'raftmq_raft_peer_connections{{transport="{kind}"}}')}

    def await_only(self, kind: str) -> None:
        e2e.await_that(f"only {kind}", TIMEOUT, lambda: all(self.transports(name) == {kind} for name in self.all_nodes))

    def await_line(self, name: str, text: str) -> None:
        e2e.await_that(f"'{text}' in the log of {name}", TIMEOUT, lambda: text in self.log_of(name).read_text())
