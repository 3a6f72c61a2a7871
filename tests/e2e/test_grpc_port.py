"""The gRPC port has the TLS, users, quotas and memory budget of the other client ports."""

import contextlib
import json
import socket
import struct
import subprocess

import grpc
import pytest

import certificates
import cluster as e2e
import configured
import messaging
import remoting
from configured import ROOT
from messaging import code, message, ok

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("grpc_port")]

UPDATE_CONFIG = 25
TOPIC = "Port"
SERVICE = "/apache.rocketmq.v2.MessagingService/"
DATA, HEADERS, SETTINGS = 0, 1, 4
END_STREAM, END_HEADERS = 1, 4


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return certificates.Authority(tmp_path_factory.mktemp("grpc"))


@pytest.fixture(scope="module")
def broker(authority):
    pair = authority.issue("broker", [*certificates.LOOPBACK, "IP:::ffff:127.0.0.1"])
    own = {"tls.server.certPath": pair.cert, "tls.server.keyPath": pair.key, "memoryBudgetBytes": 64 << 20}
    with configured.running_brokers(configured.SECURED | own, count=1) as brokers:
        remoting.create_topic(brokers.addresses()[0], TOPIC, 1, credentials=ROOT)
        yield brokers


@pytest.fixture
def address(broker):
    return broker.status("n1")["addresses"]["grpc"]


@pytest.fixture
def client(address):
    with messaging.Client(address, ROOT) as connected:
        yield connected


def configure(broker, line):
    remoting.ask(broker.addresses()[0], UPDATE_CONFIG, body=line.encode(), credentials=ROOT, tls=remoting.tls_context())


def held(broker, holder):
    return dict(broker.metrics("n1"))[f'raftmq_memory_held_bytes{{holder="{holder}"}}']


def frame(kind, flags, stream, payload):
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def stuck_call(client, address, method, data, flags=0):
    """Begins a call on a connection that takes no answers, because its window is 0."""
    fields = [(":method", "POST"), (":scheme", "http"), (":path", SERVICE + method), *client.metadata()]
    block = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields).encode()
    connection = socket.create_connection(remoting.split(address), 30)
    connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 0)))
    connection.sendall(frame(HEADERS, END_HEADERS, 1, block) + frame(DATA, flags, 1, data))
    return connection


def test_plain_text_is_served_beside_tls_until_tls_is_enforced(broker, address, client, authority):
    with messaging.Client(address, ROOT, tls=grpc.ssl_channel_credentials(authority.cert.read_bytes())) as secure:
        ok(secure.route(TOPIC))
        ok(client.producer(TOPIC))
        configure(broker, "tls.server.mode=enforcing")
        try:
            with pytest.raises(grpc.RpcError):
                client.streams[0].read()
            with pytest.raises(grpc.RpcError):
                client.route(TOPIC)
            ok(secure.route(TOPIC))
        finally:
            configure(broker, "tls.server.mode=permissive")
            e2e.await_that("plain text", 30, lambda: broker.status("n1"))


@pytest.mark.parametrize(
    ("method", "body", "expected"),
    [
        pytest.param("SendMessage", (b"\xff", 20), "BAD_REQUEST", id="no protobuf"),
        pytest.param("SendMessage", (b"x", 17 << 20), "MESSAGE_BODY_TOO_LARGE", id="long send"),
        pytest.param("SendMessage", (b"\x0a\x00", 1 << 20), "PAYLOAD_TOO_LARGE", id="a million messages"),
        pytest.param("QueryRoute", (b"x", 2 << 20), "PAYLOAD_TOO_LARGE", id="long query"),
        pytest.param("ReceiveMessage", (b"\x0a\x7f", 1), "BAD_REQUEST", id="cut field"),
    ],
)
def test_bad_input_gets_a_status_and_leaves_the_connection_usable(client, method, body, expected):
    ok(client.producer(TOPIC))
    part, times = body
    answer = client.channel.unary_unary(SERVICE + method)(part * times, timeout=30, metadata=client.metadata())
    assert code(getattr(messaging.service, f"{method}Response").FromString(answer)) == expected
    client.streams[0].write(settings={"publishing": {}})
    ok(client.streams[0].read())


@pytest.mark.parametrize("is_secure", [False, True], ids=["plain", "TLS"])
@pytest.mark.parametrize(("scheme", "host"), [("ipv4", "127.0.0.1"), ("ipv6", "[::ffff:127.0.0.1]")])
def test_the_authority_may_be_a_list_of_endpoints(address, client, authority, scheme, host, is_secure):
    endpoints = ",".join([f"{host}:{remoting.split(address)[1]}"] * 3)
    target, options = f"{scheme}:{endpoints}", [("grpc.enable_http_proxy", 0)]
    if is_secure:
        # The client would look for a whole list of IPv4 addresses in the certificate.
        options += [("grpc.ssl_target_name_override", "127.0.0.1"), ("grpc.default_authority", endpoints)]
        channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(authority.cert.read_bytes()), options)
    else:
        channel = grpc.insecure_channel(target, options)
    with channel:
        client.stub = messaging.stubs.MessagingServiceStub(channel)
        # Later calls take the authority from the table of HPACK.
        for _ in range(200):
            ok(client.route(TOPIC))


def test_a_signature_is_read_in_the_spellings_of_the_sdks(client):
    client.headers = dict(client.metadata())
    start, _, digits = client.headers["authorization"].rpartition("=")
    for header, expected in [
        (f"{start}={digits.upper()}", "OK"),
        (f"{start.replace('=root', '=root//Rocketmq')}={digits}", "OK"),
        (f"{start}={digits[:-2]}", "UNAUTHORIZED"),
        (f"{start}={'0' * 40}", "UNAUTHORIZED"),
        (f"{start.replace('=root', '=')}={digits}", "UNAUTHORIZED"),
        ("x" * 2000, "REQUEST_HEADER_FIELDS_TOO_LARGE"),
    ]:
        client.headers["authorization"] = header
        assert code(client.route(TOPIC)) == expected, header


def test_the_connections_of_a_user_count_across_protocols(broker, address):
    user = remoting.create_user(broker.addresses()[0], "few", "password", {"Topic:*": "Pub"}, credentials=ROOT)
    configure(broker, "quotaConnectionsPerUser=few=1")
    with messaging.Client(address, user) as second:
        with remoting.Connection(broker.addresses()[0], 30, credentials=user) as first:
            assert first.call(10, remoting.send_fields(TOPIC, ""), b"m")[0]["code"] == 0
            assert code(second.route(TOPIC)) == "TOO_MANY_REQUESTS"
        e2e.await_that("a free seat", 30, lambda: code(second.route(TOPIC)) == "OK")


def test_requests_that_never_arrive_cannot_starve_small_ones(broker, address, client):
    with contextlib.ExitStack() as stack:
        total = 0
        for mebibytes in (15, 8, 4):
            stack.enter_context(stuck_call(client, address, "SendMessage", struct.pack(">BI", 0, mebibytes << 20)))
            total += 2 * mebibytes << 20
            e2e.await_that("its memory to be taken", 30, lambda least=total: held(broker, "received") >= least)
        assert code(client.send(message(TOPIC, bytes(4 << 20)))) == "TOO_MANY_REQUESTS"
        ok(client.send(message(TOPIC)))
    e2e.await_that("the memory to be free", 30, lambda: held(broker, "received") < 1 << 20)
    ok(client.send(message(TOPIC, bytes(4 << 20))))


def test_an_unread_answer_holds_memory_until_its_client_leaves(broker, address, client):
    remoting.create_topic(broker.addresses()[0], "Unread", 1, credentials=ROOT)
    ok(client.send(message("Unread", bytes(3 << 20))))
    request = messaging.service.ReceiveMessageRequest(
        group={"name": "slow"}, message_queue={"topic": {"name": "Unread"}}, batch_size=1, auto_renew=True
    ).SerializeToString()
    answered = 'raftmq_grpc_calls_total{code="OK",method="ReceiveMessage"}'
    with stuck_call(client, address, "ReceiveMessage", struct.pack(">BI", 0, len(request)) + request, END_STREAM):
        e2e.await_that("the answer", 30, lambda: answered in dict(broker.metrics("n1")))
        e2e.await_that("its memory to be taken", 30, lambda: held(broker, "answers") >= 3 << 20)
    e2e.await_that("the memory to be free", 30, lambda: held(broker, "answers") == 0)


@pytest.mark.parametrize(
    ("keys", "status", "words"),
    [
        ({"rocketMQClusterName": "C", "grpcServerPort": 18081}, 0, "grpcServerPort=18081"),
        ({"authenticationEnabled": True}, 1, "set up users and TLS in the broker's file"),
    ],
)
def test_the_options_of_the_proxy_are_accepted(tmp_path, keys, status, words):
    (tmp_path / "rmq-proxy.json").write_text(json.dumps(keys))
    command = [e2e.binary(), "broker", "--enable-proxy", "-pm", "LOCAL", "-pc", tmp_path / "rmq-proxy.json", "-p"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == status
    assert words in done.stdout + done.stderr
