"""The gRPC port closes the connections of frozen and idle clients, and keeps those of quiet ones."""

import concurrent.futures
import socket
import struct

import pytest

import configured
import messaging
import remoting
from messaging import ok
from test_grpc_port import DATA, HEADERS, SETTINGS, frame, stuck_call

pytestmark = pytest.mark.release

PING, GOAWAY, WINDOW_UPDATE, ACK = 6, 7, 8, 1
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def frames(connection, answers_pings):
    """Yields the kind and payload of each frame until the broker closes the connection."""
    connection.settimeout(300)
    with connection, connection.makefile("rb") as stream:
        while head := stream.read(9):
            kind, payload = head[3], stream.read(int.from_bytes(head[:3]))
            if kind == PING and answers_pings:
                connection.sendall(frame(PING, ACK, 0, payload))
            yield kind, payload


def kinds(connection, answers_pings):
    return [kind for kind, _ in frames(connection, answers_pings) if kind not in (SETTINGS, WINDOW_UPDATE)]


def test_only_clients_that_are_of_no_use_lose_their_connections():
    with configured.running_brokers({}, count=1) as brokers, concurrent.futures.ThreadPoolExecutor(8) as pool:
        address = brokers.all_nodes["n1"]["grpcAddress"]

        def opened(sent):
            connection = socket.create_connection(remoting.split(address), 30)
            connection.sendall(sent)
            return connection

        with messaging.Client(address) as quiet:
            ok(quiet.producer())
            mute = [pool.submit(kinds, opened(sent), answers_pings=False) for sent in (b"", PREFACE[:16])]
            idle = pool.submit(kinds, opened(PREFACE + frame(SETTINGS, 0, 0, b"")), answers_pings=True)
            frozen = pool.submit(kinds, stuck_call(quiet, address, "Telemetry", bytes(5)), answers_pings=False)
            cut = stuck_call(quiet, address, "SendMessage", struct.pack(">BI", 0, 100))
            cut.sendall(frame(WINDOW_UPDATE, 0, 1, struct.pack(">I", 1000)))
            answer = next(payload for kind, payload in frames(cut, answers_pings=True) if kind == DATA)
            assert messaging.code(messaging.service.SendMessageResponse.FromString(answer[5:])) == "REQUEST_TIMEOUT"
            assert frozen.result() == [HEADERS, PING]
            assert idle.result()[:3] == [PING, PING, GOAWAY]
            assert [each.result() for each in mute] == [[], []]
            quiet.streams[0].write(settings={"publishing": {}})
            ok(quiet.streams[0].read())
