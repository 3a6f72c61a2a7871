"""Policies see the client behind a load balancer, and nobody else can name one."""

import contextlib
import socket
import threading

import pytest

import cluster as e2e
import configured
import messaging
import remoting
from configured import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("proxy_protocol")]

TOPIC, BALANCER, STRANGER, ALLOWED = "behind", "127.0.0.2", "127.0.0.3", "192.0.2.7"


@pytest.fixture(scope="module")
def node():
    settings = configured.SECURED | {"proxyProtocolFrom": f"10.0.0.0/8;{BALANCER}"}
    with configured.running_brokers(settings, configured.share_name_server, count=1) as group:
        node = group.all_nodes["n1"]
        remoting.create_topic(node["address"], TOPIC, 1, ROOT)
        user = remoting.create_user(node["address"], "shop", "password", credentials=ROOT)
        remoting.grant(node["address"], "shop", {f"Topic:{TOPIC}": "Pub"}, source_ips=[ALLOWED], credentials=ROOT)
        e2e.await_that("a route", 30, lambda: remoting.master(group.name_server(), TOPIC, credentials=ROOT))
        yield node | {"user": user, "log": group.log_of("n1")}


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


def balanced(target, sender, client):
    """Returns an address whose one connection reaches `target` from `sender`, in the name of `client`."""
    front = socket.create_server(("127.0.0.1", 0))

    def relay():
        with front:
            near, _ = front.accept()
        with near, socket.create_connection(remoting.split(target), source_address=(sender, 0)) as far:
            far.sendall(f"PROXY TCP4 {client} 192.0.2.1 40000 10911\r\n".encode() if client else b"")
            threading.Thread(target=copy, args=(near, far), daemon=True).start()
            copy(far, near)

    address = "{}:{}".format(*front.getsockname())
    threading.Thread(target=relay, daemon=True).start()
    return address


@pytest.mark.parametrize(("client", "is_allowed"), [(ALLOWED, True), ("192.0.2.8", False), (None, False)])
def test_both_protocols_go_by_the_address_in_the_header(node, client, is_allowed):
    producer = remoting.Client([balanced(node["address"], BALANCER, client)], credentials=node["user"])
    assert producer.try_send(TOPIC, 0, "K")["code"] == (remoting.SUCCESS if is_allowed else remoting.NO_PERMISSION)
    with messaging.Client(balanced(node["grpcAddress"], BALANCER, client), node["user"]) as producer:
        assert messaging.code(producer.send(messaging.message(TOPIC))) == ("OK" if is_allowed else "UNAUTHORIZED")


def test_a_header_from_another_address_ends_the_connection(node):
    producer = remoting.Client([balanced(node["address"], STRANGER, ALLOWED)], credentials=node["user"])
    with pytest.raises((OSError, remoting.Failed)):
        producer.try_send(TOPIC, 0, "K")
    e2e.await_that("a warning", 10, lambda: "proxyProtocolFrom lacks its sender" in node["log"].read_text())
