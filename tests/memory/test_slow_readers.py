"""Small messages that expand enormously take no more than the memory budget, however many clients read them slowly."""

import base64
import contextlib
import http.client
import json
import random
import socket
import zlib

import pytest

import cluster as e2e
import configured
import messaging
import remoting

pytestmark = pytest.mark.e2e

MIB = 1 << 20
BUDGET = 64 * MIB
SEND_BACK = 36
ZLIB, ZSTD = 0x001, 0x201
EXPORT = "/dead-letters/export?group=g"
# Unit: seconds.
TIMEOUT = 120


class Broker:
    def __init__(self, brokers):
        self.brokers, self.node = brokers, brokers.all_nodes["n1"]
        remoting.create_topic(self.node["address"], "T", 1)
        remoting.create_group(self.node["address"], "g")

    def call(self, code, fields, body=b""):
        with remoting.Connection(self.node["address"], TIMEOUT) as connection:
            answer, _ = connection.call(code, fields, body)
        assert answer["code"] == remoting.SUCCESS, answer
        return answer

    def send(self, body, sys_flag):
        """Returns the physical offset."""
        fields = remoting.send_fields("T", "body\1\2KEYS\1k\2", sysFlag=sys_flag)
        return int(self.call(remoting.SEND_MESSAGE, fields, body)["extFields"]["msgId"][16:], 16)

    def dead_letter(self, body, sys_flag):
        at = self.send(body, sys_flag)
        self.call(SEND_BACK, {"group": "g", "offset": at, "delayLevel": -1})
        return at

    @contextlib.contextmanager
    def request(self, path):
        """Yields a connection whose answer has not been read."""
        address = remoting.split(self.node["httpAddress"])
        with contextlib.closing(http.client.HTTPConnection(*address, timeout=TIMEOUT)) as connection:
            connection.request("GET", path)
            yield connection

    def get(self, path):
        with self.request(path) as connection:
            answer = connection.getresponse()
            assert answer.status == 200
            return answer.read()

    def peak(self):
        return e2e.memory_bytes(self.brokers.processes["n1"].pid, "VmHWM")

    def held(self):
        return dict(self.brokers.metrics("n1"))['raftmq_memory_held_bytes{holder="answers"}']

    def await_release(self):
        e2e.await_that("the memory to be released", TIMEOUT, lambda: self.held() == 0)


@pytest.fixture
def broker(monkeypatch):
    # The allocator would keep freed memory for ten seconds.
    monkeypatch.setenv("_RJEM_MALLOC_CONF", "dirty_decay_ms:0,muzzy_decay_ms:0")
    with configured.running_brokers({"memoryBudgetBytes": BUDGET}, count=1) as brokers:
        yield Broker(brokers)


def zstd_of_letters(mebibytes):
    """Returns a frame with a window of 2 MiB, whose blocks each repeat one letter 128 Ki times."""
    blocks = [(1 << 20 | 2 | (left == 1)).to_bytes(3, "little") + b"z" for left in range(8 * mebibytes, 0, -1)]
    return b"\x28\xb5\x2f\xfd\x00\x58" + b"".join(blocks)


@pytest.mark.parametrize("path", [EXPORT, "/message/body?at={at}"], ids=["export", "body"])
def test_slow_downloads_stay_within_the_budget(broker, path):
    path = path.format(at=broker.dead_letter(zlib.compress(bytes(16 * MIB)), ZLIB))
    before = broker.peak()
    with contextlib.ExitStack() as stack:
        answers = []
        while not answers or answers[-1].status == 200:
            assert len(answers) < BUDGET // MIB, "no download is refused"
            answers.append(stack.enter_context(broker.request(path)).getresponse())
            # The last one that is admitted may find no memory for its message.
            with contextlib.suppress(http.client.IncompleteRead):
                answers[-1].read(1)
            assert broker.peak() - before < BUDGET, f"at download {len(answers)}"
        assert answers[-1].status == 503
        assert len(answers) > 16
        assert 16 * MIB < broker.held() < BUDGET * 0.51
        # Clients have the other half.
        broker.send(bytes(2 * MIB), 0)
        assert len(answers[0].read()) >= 16 * MIB - 1
    broker.await_release()


def test_downloads_have_the_same_bytes_as_if_they_were_built_whole(broker):
    # Its length is odd, so that pieces end within each of its characters.
    text = 'aä€😀"\\\n\0\x7f\t!'.encode() * 20_000
    binary = random.Random(1).randbytes(200_000)
    torn = zlib.compress(text + binary)[:-5000] + bytes(5000)
    too_long = zlib.compress(bytes(16 * MIB + 1))
    # What is sent, what the export has, and what the download of the body has.
    cases = [
        *((plain, 0, plain, plain) for plain in (b"short", text, binary)),
        *((zlib.compress(plain), ZLIB, plain, plain) for plain in (b"", b"short", text, text + b"\xe2\x82", binary)),
        (zstd_of_letters(1), ZSTD, b"z" * MIB, b"z" * MIB),
        (zstd_of_letters(18), ZSTD, "ZSTD", b"z" * 18 * MIB),
        (too_long, ZLIB, "ZLIB", bytes(16 * MIB + 1)),
        (torn, ZLIB, "ZLIB", torn),
    ]
    for sent, sys_flag, _, saved in cases:
        assert broker.get(f"/message/body?at={broker.dead_letter(sent, sys_flag)}") == saved
    lines = broker.get(EXPORT).splitlines(keepends=True)
    for line, (sent, _, exported, _) in zip(reversed(lines), cases, strict=True):
        expected = {
            name: value for name, value in json.loads(line).items() if name not in ("bodyBase64", "compression")
        }
        if isinstance(exported, str):
            expected |= {"body": None, "bodyBase64": base64.b64encode(sent).decode(), "compression": exported}
        else:
            try:
                expected["body"] = exported.decode()
            except UnicodeDecodeError:
                expected |= {"body": None, "bodyBase64": base64.b64encode(exported).decode()}
        assert line == json.dumps(expected, ensure_ascii=False, separators=(",", ":"), sort_keys=True).encode() + b"\n"


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


@contextlib.contextmanager
def stalled_receive(client, address):
    """Receives one message, and never lets the broker send more than HTTP/2's first window of it."""
    request = messaging.service.ReceiveMessageRequest(
        group=messaging.named("g"),
        message_queue={"topic": messaging.named("T"), "id": -1, "broker": {"name": "E2eBroker"}},
        batch_size=1,
        invisible_duration=messaging.seconds(600),
    ).SerializeToString()
    path = "/apache.rocketmq.v2.MessagingService/ReceiveMessage"
    headers = [(":method", "POST"), (":scheme", "http"), (":authority", address), (":path", path)]
    headers += [("content-type", "application/grpc"), ("grpc-timeout", f"{TIMEOUT}S"), *client.metadata()]
    block = b"".join(bytes([0, len(name), *name.encode(), len(value), *value.encode()]) for name, value in headers)
    with socket.create_connection(remoting.split(address), TIMEOUT) as link, link.makefile("rb") as answer:
        link.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + frame(1, 4, 1, block))
        link.sendall(frame(0, 1, 1, len(request).to_bytes(5) + request))
        # The answer has been built when its first DATA frame arrives.
        while (head := answer.read(9))[3] != 0:
            answer.read(int.from_bytes(head[:3]))
        yield


def test_stalled_grpc_consumers_stay_within_the_budget_and_leave_their_messages_to_others(broker):
    address, count, plain = broker.node["grpcAddress"], 14, bytes(7 * MIB)
    with messaging.Client(address) as client:
        # A group begins at the end of its topic.
        client.receive("g", "T", "E2eBroker", long_polling_timeout=messaging.seconds(1))
        for _ in range(count):
            broker.send(zlib.compress(plain), ZLIB)
        with contextlib.ExitStack() as stack:
            for _ in range(count):
                stack.enter_context(stalled_receive(client, address))
            assert BUDGET / 2 < broker.held() < BUDGET
        broker.await_release()
        (left,) = client.receive("g", "T", "E2eBroker", batch_size=1).messages
        assert (left.body == plain, left.system_properties.delivery_attempt) == (True, 1)
