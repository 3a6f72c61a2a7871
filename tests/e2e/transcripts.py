"""Reads, runs and compares the `console` blocks of the manual: commands after `$ `, each followed by its output.

A page may have two kinds of comments. `<!-- local: OPTIONS -->` gives the options of `raftmq local`, and
`<!-- run: COMMAND -->` runs a command that the reader does not see.

A procedure that needs more than a local cluster has a script of its own. Its page shows a command in an `sh` block and
a sample of the output in the `text` block after it.
"""

import contextlib
import dataclasses
import os
import pty
import re
import subprocess

import pages

STEP = re.compile(r"^<!-- run: (?P<hidden>.*) -->$|^```console\n(?P<block>(?s:.*?))^```", re.MULTILINE)
COMMAND = re.compile(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
# Commands that change nothing, and so may be repeated until the cluster shows an earlier change.
LOOKS = re.compile(r"raftmq (health|status|\w+ (lag|list|trace|usage|find|stats|catalog)|consume(?!.*--group))\b")
# What differs from run to run.
VOLATILE = re.compile(
    r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"  # times
    r"|(?<!\S)[\w-]{32}(?!\S)"  # message ids and secrets
    r"|(?<=\d):\d{4,5}\b(?: --address \S+$)?"  # ports, and the option that a cluster on other ports needs
    r"|\d+\.\d(?![\d.])|\d+ ?%"  # rates and the usage of the disk
    r"|(?<=term )\d+|(?<=pid )\d+|(?<=current) +\d+"  # terms, process ids and revisions of the catalog
    r"|(?<=follower) +\d+"  # entries by which a follower is behind
    r"|(?<=RaftNode0)\d"  # which broker name owns the catalog
)


@dataclasses.dataclass(frozen=True)
class Step:
    """A command. `output` is None if it is hidden; otherwise `place` is where the output stands in the page."""

    command: str
    output: str | None = None
    place: tuple[int, int] = (0, 0)


def local_options(text: str) -> list[str]:
    return " ".join(re.findall(r"^<!-- local: (.*) -->$", text, re.MULTILINE)).split()


def steps(text: str) -> list[Step]:
    found = []
    for step in STEP.finditer(text):
        if step["hidden"]:
            found.append(Step(step["hidden"]))
        else:
            shown = COMMAND.finditer(text, *step.span("block"))
            found += [Step(one[1], one[2], one.span(2)) for one in shown]
    return found


def on_terminal(shell: pages.Shell, command: str) -> str:
    """Returns what a reader sees: the output and the errors of a command in their order, without colours."""
    ours, theirs = pty.openpty()
    options = {"cwd": shell.folder, "env": {**shell.environment, "NO_COLOR": "1"}, "stdin": subprocess.DEVNULL}
    line = ["timeout", str(pages.COMMAND_TIMEOUT), "bash", "-c", command]
    with subprocess.Popen(line, stdout=theirs, stderr=theirs, **options), open(ours, "rb", buffering=0) as terminal:
        os.close(theirs)
        output = b""
        # Linux reports the end of a terminal as an error.
        with contextlib.suppress(OSError):
            while part := terminal.read(4096):
                output += part
    # A progress bar is erased by what follows it.
    lines = [line.rpartition("\x1b[K")[2].rstrip() for line in output.decode().strip("\r\n").split("\n")]
    return "".join(f"{line}\n" for line in lines)


def comparable(output: str) -> list[list[str]]:
    """Returns the words of each line, without what differs from run to run. That includes the order of the lines."""
    return sorted(VOLATILE.sub(" ?", line).split() for line in output.splitlines())


def unprinted(page: str, command: str, output: str) -> list[str]:
    """Returns the lines of the sample after a command that its output lacks. Numbers, ids and URLs may differ."""

    def shape(line: str) -> list[str]:
        return re.sub(r"\S*(\d|://)\S*|\b[a-f]{12}\b,?", "?", line).split()

    blocks = re.findall(r"^```sh\n(.*)\n```\n\n```text\n((?s:.*?))^```", pages.read(page), re.MULTILINE)
    (sample,) = (sample for shown, sample in blocks if command in shown)
    printed = [shape(line) for line in output.splitlines()]
    return [line for line in sample.splitlines() if line and shape(line) not in printed]
