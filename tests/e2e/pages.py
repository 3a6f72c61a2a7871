"""Runs commands of the documents like a reader would: in a shell, in a home folder, with `raftmq` in the path."""

import os
import re
import subprocess
import time

import cluster as e2e

# Timeouts for a command, and for a change to be known everywhere; a reader types slowly, too. Unit: seconds.
COMMAND_TIMEOUT = 90
KNOWN_SOON = 20

# Ports of `raftmq local` in the documents: its name server, the admin service and the Raft port of its first broker,
# and all ports.
NAME_SERVER_PORT = 9876
ADMIN_PORT = 5557
RAFT_PORT = 40911
LOCAL_PORT = re.compile(r"\b(987\d|555\d|556\d|309\d\d|4091[1-9])\b")


def read(page):
    """Returns the text of a page; its path is relative to the repository."""
    return (e2e.REPOSITORY / page).read_text(encoding="utf-8")


def section(page, heading):
    """Returns the text under a heading, such as `## Backup`, up to the next one of the same or a higher level."""
    text = "\n" + read(page)
    level = heading.split(" ")[0]
    _, found, rest = text.partition(f"\n{heading}\n")
    if not found:
        raise e2e.Broken(f"{page} has no '{heading}'")
    return re.split(rf"\n#{{1,{len(level)}}} ", rest)[0]


def commands(text):
    """Returns the commands in the code blocks of a text, without comments; continued lines are joined."""
    blocks = re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    joined = [re.sub(r"(\\|\|)\n\s*", lambda end: " " if end[1] == "\\" else "| ", block) for block in blocks]
    lines = [re.sub(r"\s+# .*$", "", line).strip() for block in joined for line in block.splitlines()]
    return [line for line in lines if line]


class Shell:
    """A shell with `raftmq` in the path, and `folder` as home and working folder."""

    def __init__(self, folder):
        self.folder = folder
        programs = folder / "bin"
        programs.mkdir()
        (programs / "raftmq").symlink_to(e2e.binary())
        self.environment = {
            **os.environ,
            "HOME": str(folder),
            "PATH": f"{programs}:{os.environ['PATH']}",
            "TERM": "xterm",
        }
        for name in ("RAFTMQ_NAMESRV", "NAMESRV_ADDR", "XDG_CONFIG_HOME"):
            self.environment.pop(name, None)

    def call(self, command):
        """Runs a command of the documents; returns exit code, output and errors."""
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", command],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT,
            check=False,
        )
        return done.returncode, done.stdout, done.stderr

    def must(self, command):
        """Returns the output of a command, which must succeed. It is repeated for a while, because a leader may be
        being elected or a topic may not be known yet."""
        end = time.monotonic() + KNOWN_SOON
        while True:
            code, output, errors = self.call(command)
            if code == 0:
                return output
            if time.monotonic() > end:
                raise e2e.Broken(f"{command} ended with {code}: {output}{errors}")
            time.sleep(0.5)


class Home(e2e.Cluster):
    """`raftmq local` as a reader runs it after building it: the data is in the home folder."""

    def __init__(self, folder):
        super().__init__(folder)
        self.data = folder / ".raftmq" / "local"
        self.shell = Shell(folder)

    def start(self):
        """Starts the cluster. It uses other ports than the documents if those are taken."""
        super().start()
        if self.block():
            self.shell.environment["NAMESRV_ADDR"] = self.name_server()

    def block(self):
        """Returns the difference between its ports and those of the documents."""
        return int(self.name_server().rsplit(":", 1)[1]) - NAME_SERVER_PORT

    def place(self, text):
        """Replaces the documented ports in a text by those of this cluster."""

        def own(found):
            port = int(found[0])
            if port < RAFT_PORT:
                return str(port + self.block())
            return self.nodes()[f"n{port - RAFT_PORT + 1}"]["raftAddress"].rsplit(":", 1)[1]

        return LOCAL_PORT.sub(own, text)

    def must(self, command):
        """Runs a command of the documents against this cluster and returns its output."""
        command = self.place(command)
        is_admin = command.startswith(("raftmq admin", "raftmq status"))
        if self.block() and is_admin and "--address" not in command:
            command += f" --address 127.0.0.1:{ADMIN_PORT + self.block()}"
        return self.shell.must(command)
