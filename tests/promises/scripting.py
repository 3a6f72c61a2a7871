"""Observes what scripts rely on: exit codes, JSON while a broker name is down, and the line of `status` in a pipe.

Each broker name has one broker, so no result depends on who leads.
"""

import contextlib
import json
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import cluster as e2e
import names
from delivery import SOON
from promises import command_lines
from promises.interface import json_fields_in


class Shell:
    """Runs command lines against a cluster."""

    def __init__(self, program: str, cluster: Any) -> None:
        self.program = program
        self.cluster = cluster
        self.values = {"namesrv": cluster.name_server, "address": cluster["a"].all_nodes["n1"]["httpAddress"]}
        self.environment = {"HOME": str(cluster.folder), "RAFTMQ_NAMESRV": cluster.name_server}

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.program, *shlex.split(line.format_map(self.values), comments=True)],
            cwd=self.cluster.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=SOON,
        )

    def run_offered(self, lines: list[str], more: str = "") -> Iterator[tuple[str, subprocess.CompletedProcess[str]]]:
        """Leaves out the lines that the program cannot parse: a later release may give them a meaning."""
        for line in lines:
            done = self.run(f"{line} {more}")
            if "For more information, try '--help'" not in done.stderr:
                yield line, done

    def must(self, lines: list[str]) -> None:
        for line in lines:
            done = self.run(line)
            assert done.returncode == 0, (line, done.stderr)

    def await_output(self, line: str) -> Any:
        return e2e.await_that(line, SOON, lambda: json.loads(self.run(f"{line} --output json").stdout or "[]"))

    def prepare(self) -> None:
        """Returns when the name server and all broker names know everything that the command lines use."""
        (self.cluster.folder / "secret").write_text("a-secret-of-a-user")
        (self.cluster.folder / "credentials.json").write_text('{"accessKey": "u", "secretKey": "a-secret-of-a-user"}')
        self.must(command_lines.PREPARATION)
        for topic in re.findall(r"topic create (\S+)", "\n".join(command_lines.PREPARATION)):
            self.await_route(topic, len(self.cluster.names))
        self.must(command_lines.FILLING)
        self.await_route("%DLQ%g", 1)
        self.values["message"] = self.await_output("message find T --key k")[0]["messageId"]
        self.values["letter"] = self.await_output("consume %DLQ%g")["messageId"]
        self.cluster.await_current()

    def await_route(self, topic: str, count: int) -> None:
        e2e.await_that(f"the route of {topic}", SOON, lambda: len(self.cluster.queues(topic).split()) >= count)


@contextlib.contextmanager
def prepared(program: str, *broker_names: str) -> Iterator[Shell]:
    with e2e.other_binary(program), names.running(*broker_names) as cluster:
        shell = Shell(program, cluster)
        shell.prepare()
        yield shell


def outcomes(program: str, *broker_names: str) -> Iterator[str]:
    with prepared(program, *broker_names) as shell:
        for line, done in shell.run_offered(command_lines.FLAGS):
            yield f"{line}: exits with {done.returncode}"
            if done.returncode == 0 and done.stdout.strip() not in ("", "[]"):
                yield f"{line}: prints a result"


def exit_codes_of_one_name(program: str) -> Iterator[str]:
    return outcomes(program, "a")


def exit_codes_of_two_names(program: str) -> Iterator[str]:
    return outcomes(program, "a", "b")


def json_fields_while_down(program: str) -> Iterator[str]:
    with prepared(program, "a", "b") as shell:
        shell.cluster.kill("b")
        e2e.await_that("b to be missed", SOON, lambda: "missingBrokers" in shell.run("group lag --output json").stdout)
        for line, done in shell.run_offered(command_lines.WHILE_DOWN, "--output json"):
            yield f"{line}: exits with {done.returncode}"
            yield from json_fields_in(line, done.stdout)


def shape(line: str) -> str:
    """Returns the columns of a line, with `N` in place of each secret, id, number, time or address."""
    return re.sub(r"[\w-]{32,}|\b[\da-fA-F]{8,}\b|\b\d[\d.:-]*", "N", " ".join(line.split()))


def piped_status(program: str) -> Iterator[str]:
    """The only text for people that the manual also shows to scripts."""
    with e2e.other_binary(program), names.running("a") as cluster:
        yield shape(Shell(program, cluster).run("status --address {address}").stdout)


OBSERVERS: list[Callable[[str], Iterator[str]]] = [
    exit_codes_of_one_name,
    exit_codes_of_two_names,
    json_fields_while_down,
    piped_status,
]
