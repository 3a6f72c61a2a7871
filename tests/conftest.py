"""Loads the fixtures, and makes sure that every test belongs to a stage of tests/run."""

import os
import pathlib
import signal
import sys

import pytest

TESTS = pathlib.Path(__file__).resolve().parent

# At the end of the path, so that `import grpc` finds grpcio and not e2e/grpc.py.
sys.path += [str(TESTS / "e2e"), str(TESTS / "kube")]

# Otherwise grpcio restarts its threads in every forked child. They abort it if its descriptors are closed before exec.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

pytest_plugins = ["support.admin", "support.browser", "support.clusters", "support.report"]


def pytest_configure() -> None:
    # Fixtures must stop their servers when a stage is ended, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    # The scripts take longest, so they start first.
    items.sort(key=lambda item: item.path != TESTS / "e2e/test_scripts.py")
    stages = {line.split(":")[0] for line in config.getini("markers") if ": stage " in line}
    for item in items:
        if stages.isdisjoint(marker.name for marker in item.iter_markers()):
            raise pytest.UsageError(f"no stage runs {item.nodeid}: mark it with one of {', '.join(sorted(stages))}")
