"""Fixtures that start brokers or Kubernetes. A panic in the log of a broker fails its test."""

import contextlib
import os
import pathlib
import tempfile
from collections.abc import Generator, Iterator

import pytest

import capsule
import cluster as e2e
import configured
import node


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    # Exceptions of a test do not reach its fixtures; with this flag they keep the data and logs of a failed one.
    e2e.Checks.any_failed = report.failed and report.when != "teardown"
    return report


@pytest.fixture(scope="module", autouse=True)
def ports_of_module() -> Iterator[None]:
    """Frees the ports that a module's servers have reserved. One run would otherwise use up nearly all of them."""
    before = len(e2e.RESERVED)
    yield
    while len(e2e.RESERVED) > before:
        e2e.RESERVED.pop().close()


@pytest.fixture
def local_cluster() -> Iterator[e2e.Cluster]:
    """`raftmq local`: a name server and three brokers that are ready."""
    with e2e.running_cluster() as cluster:
        yield cluster


@pytest.fixture
def brokers(request: pytest.FixtureRequest) -> Iterator[configured.Brokers]:
    """Three ready brokers, whose properties files have the keys of the marker `broker_settings`."""
    marker = request.node.get_closest_marker("broker_settings")
    with configured.running_brokers(dict(marker.kwargs) if marker else {}) as group:
        yield group


@contextlib.contextmanager
def kubernetes(is_bed: bool, stack: str | None = None) -> Iterator[capsule.Capsule]:
    running = capsule.Capsule(pathlib.Path(tempfile.mkdtemp(prefix="kube.")))
    try:
        node.up(running, is_bed, ends_with_me=True, stack=stack)
        yield running
    finally:
        running.remove()


@pytest.fixture(scope="session")
def kube_bed() -> Iterator[capsule.Capsule]:
    """A Kubernetes control plane whose pods are processes."""
    with kubernetes(is_bed=True) as running:
        yield running


@pytest.fixture(scope="session")
def kube_node() -> Iterator[capsule.Capsule | None]:
    """A Kubernetes node with containers, or None if RAFTMQ_KUBECONFIG names an existing cluster."""
    if existing := os.environ.get("RAFTMQ_KUBECONFIG"):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("KUBECONFIG", existing)
            yield None
    else:
        with kubernetes(is_bed=False) as running:
            yield running
