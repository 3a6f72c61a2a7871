"""A cluster of another make, and a generator built on its own client library. Both stay up, and so stay warm.

The generator reads one JSON object a line, answers each with one, and exits if a message fails. `do` is one of:

    open   creates `topic` and connects `clients`, each with `inFlight` messages of `size` bytes. With a `rate`, a
           consumer reads along, which with `acks` acknowledges each message. Answers with the `version`.
    run    sends for `seconds`, but at most `messages`. Answers like `raftmq bench --format json`.
    close  disconnects, and deletes the topic.
"""

import itertools
import json
import os
from collections.abc import Sequence
from typing import Any

import cluster as e2e
from speed import programs, usage
from speed.cases import Case
from speed.results import Figures, figures_of
from speed.sites import Site

# How long the first answer may take, and how much longer than planned any other. Unit: seconds.
START_TIMEOUT = 180
TIMEOUT = 30


class Peer:
    """Servers and their generator."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.volumes = site.volumes()
        self.pids: list[int] = []
        self.version = ""
        self._topics = (f"speed{number}" for number in itertools.count())
        self._log = site.folder / "generator.log"

    def start_server(self, command: Sequence[object], *configurations: str) -> None:
        """Starts a program whose last arguments are files with these configurations."""
        log = self.site.folder / f"n{len(self.pids)}.log"
        files = {log.with_suffix(f".{number}.conf"): text for number, text in enumerate(configurations)}
        for path, text in files.items():
            path.write_text(text)
        self.pids.append(self.site.enter_context(programs.running([*command, *files], log)).pid)

    def start_generator(self, command: Sequence[object]) -> None:
        self.generator = self.site.enter_context(programs.running(command, self._log, talks=True))

    def run(self, case: Case, seconds: int, **clients: object) -> Figures:
        """Runs a case on a new topic, after a warm-up. `clients` go into the command `open`."""
        topic = next(self._topics)
        self.version = self._ask(do="open", topic=topic, size=case.size, rate=case.rate, **clients)["version"]
        self._ask(do="run", seconds=self.site.warm_up_seconds, messages=case.messages_max)
        written = usage.device_bytes(self.volumes)
        meter, generator = usage.Meter(self.pids), usage.Meter([self.generator.pid])
        report = self._ask(do="run", seconds=seconds, messages=case.messages_max)
        costs = meter.per_message(report["messages"])
        costs["disk_bytes"] = (usage.device_bytes(self.volumes) - written) / len(self.volumes) / report["messages"]
        own = generator.per_message(report["messages"])
        costs["generator_us"] = own["cpu_us"]
        if "jit_us" in own:
            costs["jit_us"] += own["jit_us"]
        self._ask(do="close")
        e2e.await_that(f"the deletion of {topic}", TIMEOUT, lambda: not self._has_files(topic))
        os.sync()
        return {**figures_of(report), **costs}

    def _has_files(self, topic: str) -> bool:
        return any(topic in name for volume in self.volumes for _, folders, _ in os.walk(volume) for name in folders)

    def _ask(self, **command: Any) -> dict[str, Any]:
        print(json.dumps(command), file=self.generator.stdin, flush=True)
        timeout = command.get("seconds", 0) + (TIMEOUT if self.version else START_TIMEOUT)
        return dict(json.loads(programs.read_line(self.generator, self._log, timeout)))
