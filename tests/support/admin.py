"""Fixtures for the gRPC admin service, generated from its definition."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest

import cluster as e2e

PROTO = "raftmq/admin/v1/admin.proto"


def generated_modules() -> Any:
    """Returns the modules with the messages and with the stubs."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(e2e.REPOSITORY / "broker/protocols/api/proto")
        return grpc.protos_and_services(PROTO)


@pytest.fixture(scope="session")
def admin_pb() -> Any:
    """The messages of the admin service, such as `admin_pb.GetStatusRequest`."""
    messages, _ = generated_modules()
    return messages


@pytest.fixture
def admin() -> Iterator[Callable[[str], Any]]:
    """`admin(address)` returns a stub for the broker with that HTTP address."""
    _, services = generated_modules()
    with contextlib.ExitStack() as channels:

        def connect(address: str) -> Any:
            channel = grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)])
            return services.AdminStub(channels.enter_context(channel))

        yield connect
