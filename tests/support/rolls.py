"""Brokers that change between an earlier release and this one."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import cluster as e2e
import configured
import delivery
import remoting

UPDATE_CONFIG = 25
# The feature level from which a broker serves, and the highest one.
LEVEL_FLOOR, LEVEL_MAX = 18, 24


def earlier_broker(variable: str = "RAFTMQ_RELEASED_BINARY") -> str:
    program = os.environ.get(variable)
    assert program, f"{variable} must name an earlier broker: see tests/README.md"
    return program


class Rolled(configured.Brokers):  # type: ignore[misc]
    """Three brokers, of which those in `are_old` run the program `old`."""

    def __init__(self, folder: Path, old: str, settings: dict[str, object]) -> None:
        super().__init__(folder, settings)
        configured.share_name_server(self)
        self.old, self.are_old = old, set(self.all_nodes)

    def binary_of(self, name: str) -> str:
        return self.old if name in self.are_old else str(e2e.binary())

    def leader_last(self) -> list[str]:
        leader = self.await_leader()
        return sorted(self.all_nodes, key=lambda name: name == leader)

    def switch(self, name: str) -> None:
        """Restarts a broker with the other program."""
        self.end([name], signal.SIGTERM)
        self.are_old ^= {name}
        self.restart(name)

    def roll(self, name: str) -> None:
        """Does the same, and waits until the broker has caught up."""
        self.switch(name)
        self.await_ready()
        self.await_caught_up(name)

    def levels(self) -> set[int | None]:
        return {(self.status(name) or {}).get("featureLevel") for name in self.all_nodes}

    def await_level(self, level: int) -> None:
        e2e.await_that(f"feature level {level}", delivery.SOON, lambda: self.levels() == {level})

    def stop_holding(self) -> None:
        """Lets the running brokers rise to the highest level, and waits for that."""
        del self.settings["raftFeatureLevelMax"]
        for node in self.all_nodes.values():
            remoting.ask(node["address"], UPDATE_CONFIG, body=f"raftFeatureLevelMax={LEVEL_MAX}".encode())
        self.await_level(LEVEL_MAX)


@contextlib.contextmanager
def running(old: str, **settings: object) -> Iterator[Rolled]:
    """Yields ready brokers that all run the program `old`. None may end by itself."""
    with e2e.temporary_folder() as folder:
        brokers = Rolled(folder, old, settings)
        try:
            brokers.start()
            yield brokers
            brokers.note_deaths()
            assert not brokers.deaths
        finally:
            brokers.stop()
