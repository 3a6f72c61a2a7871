"""A gRPC consumer is served as its settings say, over any connections, and while a broker name is down."""

import contextlib
import select
import socket
import socketserver
import threading
import time

import pytest

import cluster as e2e
import configured
import messaging
import remoting
from messaging import code, message, named, ok, seconds

pytestmark = pytest.mark.e2e

INVISIBLE_SECONDS = 10


def test_a_message_is_renewed_although_each_call_has_its_own_connection():
    with configured.running_brokers({"defaultInvisibleTimeMills": INVISIBLE_SECONDS * 1000}, count=1) as brokers:
        node = brokers.all_nodes["n1"]
        remoting.create_topic(node["address"], "slow", 1)
        with messaging.Client(node["grpcAddress"]) as consumer:

            def alone(call):
                with messaging.Client(node["grpcAddress"], client_id=consumer.client_id) as client:
                    return ok(call(client))

            def receive(client):
                return client.receive("workers", "slow", "E2eBroker", auto_renew=True, long_polling_timeout=seconds(2))

            ok(consumer.consumer("workers", "slow", kind="PUSH_CONSUMER"))
            alone(lambda client: client.send(message("slow")))
            (held,) = alone(receive).messages
            end = time.monotonic() + 1.6 * INVISIBLE_SECONDS
            while time.monotonic() < end:
                with messaging.Client(node["grpcAddress"], client_id=consumer.client_id) as client:
                    assert receive(client).messages == []
                alone(lambda client: client.call("Heartbeat", group=named("workers"), client_type="PUSH_CONSUMER"))
            alone(lambda client: client.ack("workers", held))


def test_a_receive_without_an_await_time_waits_as_long_as_the_settings_say():
    with configured.running_brokers({}, count=1) as brokers:
        node = brokers.all_nodes["n1"]
        remoting.create_topic(node["address"], "empty", 1)
        with messaging.Client(node["grpcAddress"]) as client:
            entry = {"topic": named("empty"), "expression": {"type": "TAG", "expression": "*"}}
            subscription = {"group": named("idle"), "subscriptions": [entry], "long_polling_timeout": seconds(5)}
            ok(client.settings(client_type="SIMPLE_CONSUMER", subscription=subscription))
            # Without the settings, the broker would wait until shortly before the deadline.
            answered = client.start_receive("idle", "empty", "E2eBroker", long_polling_timeout=None, timeout=900)
            assert code(messaging.Received(answered)) == "MESSAGE_NOT_FOUND"


def test_a_broker_name_without_a_leader_leaves_the_consumers_route_until_it_is_back():
    with configured.running_brokers({"brokerName": "a"}, count=1) as healthy:
        settings = {"brokerName": "b", "namesrvAddr": healthy.name_server()}
        with (
            configured.running_brokers(settings, count=2) as pair,
            messaging.Client(healthy.all_nodes["n1"]["grpcAddress"]) as client,
        ):

            def await_readable(*names):
                def readable():
                    permissions = (messaging.definition.READ, messaging.definition.READ_WRITE)
                    queues = client.route("both").message_queues
                    return {one.broker.name for one in queues if one.permission in permissions}

                e2e.await_that(f"a route to {names}", 90, lambda: readable() == set(names))

            for brokers in (healthy, pair):
                remoting.create_topic(brokers.all_nodes[brokers.await_leader()]["address"], "both", 1)
            await_readable("a", "b")
            leader = pair.await_leader()
            pair.kill(leader)
            await_readable("a")
            pair.restart(leader)
            await_readable("a", "b")


@contextlib.contextmanager
def tapped_name_server(brokers, requests):
    """Has the brokers reach their name server through a relay, which adds all that they send to `requests`."""
    host, port = brokers.name_server().split(":")

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), socket.create_connection((host, int(port))) as server:
                other = {self.request: server, server: self.request}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    if source is self.request:
                        requests.append(data)
                    other[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay:
        brokers.settings = {**brokers.settings, "namesrvAddr": f"127.0.0.1:{relay.server_address[1]}"}
        threading.Thread(target=relay.serve_forever).start()
        try:
            yield
        finally:
            relay.shutdown()


def test_a_receive_needs_no_route_while_there_is_one_broker_name():
    requests = []

    def lookups():
        return sum(b"acceptStandardJsonOnly" in request and b"quiet" in request for request in requests)

    with configured.running_brokers({}, lambda brokers: tapped_name_server(brokers, requests), count=1) as brokers:
        node = brokers.all_nodes["n1"]
        remoting.create_topic(node["address"], "quiet", 1)
        with messaging.Client(node["grpcAddress"]) as client:
            before = lookups()
            assert client.receive("idle", "quiet", "E2eBroker", long_polling_timeout=seconds(1)).messages == []
            assert lookups() == before
            ok(client.route("quiet"))
            assert lookups() > before
