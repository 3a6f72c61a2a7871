"""A proxy in front of an S3 server of `s3.py` that fails, throttles and hangs on demand.

    with s3_faults.proxy(server) as bucket:
        settings = {"archiveUrl": bucket.url("shop"), ...}
        with bucket.failing(s3_faults.Fault.HANG):
            ...
"""

import collections
import contextlib
import enum
import http.client
import http.server
import random
import socket
import struct
import threading
from collections.abc import Iterator

import configured
from support import s3

# A slow link moves a part of a body and then pauses: 320 KiB/s. Units: bytes, seconds.
SLOW_PART = 16 << 10
SLOW_PAUSE = 0.05


class Fault(enum.Enum):
    ERROR = "answers 500"
    RESET = "resets connections"
    LOST_REPLY = "does the work and loses the reply"
    CUT_REPLY = "breaks off in the middle of the reply"
    SLOW_DOWN = "answers 503 SlowDown"
    SLOW_BYTES = "moves few bytes a second"
    # When the fault ends, the request reaches the server, even if its client has given up or died.
    HANG = "hangs"


class Proxy(s3.Endpoint):
    """An endpoint that passes requests on unchanged, so that their signatures hold."""

    def __init__(self, address: str, server: s3.Endpoint, seed: int) -> None:
        super().__init__(address)
        self.server = server
        # How many requests met each fault; `None` counts the others.
        self.met: collections.Counter[Fault | None] = collections.Counter()
        self._fault: Fault | None = None
        self._share = 1.0
        self._random = random.Random(seed)
        self._changed = threading.Condition()

    def set(self, fault: Fault | None, share: float = 1.0) -> None:
        """From now on, this share of the requests meets the fault. `None` heals the bucket."""
        with self._changed:
            self._fault, self._share = fault, share
            self._changed.notify_all()

    @contextlib.contextmanager
    def failing(self, fault: Fault, share: float = 1.0) -> Iterator[None]:
        self.set(fault, share)
        try:
            yield
        finally:
            self.set(None)

    def draw(self) -> Fault | None:
        """Returns the fate of a new request."""
        with self._changed:
            fault = self._fault if self._random.random() < self._share else None
            self.met[fault] += 1
            return fault

    def await_end(self, fault: Fault, seconds: float | None = None) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._fault is not fault, seconds)


class Listener(http.server.ThreadingHTTPServer):
    request_queue_size = 128
    proxy: Proxy


class Relay(http.server.BaseHTTPRequestHandler):
    """One connection of a client."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Listener

    def handle(self) -> None:
        # Clients are killed, and give up.
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing."""

    def relay(self) -> None:
        proxy = self.server.proxy
        fault = proxy.draw()
        if fault is Fault.RESET:
            return self.reset()
        body = self.read_body(fault is Fault.SLOW_BYTES)
        if fault is Fault.ERROR:
            return self.refuse(500, "InternalError")
        if fault is Fault.SLOW_DOWN:
            return self.refuse(503, "SlowDown")
        if fault is Fault.HANG:
            proxy.await_end(Fault.HANG)
        upstream = http.client.HTTPConnection(proxy.server.address, timeout=s3.REQUEST_TIMEOUT)
        with contextlib.closing(upstream):
            upstream.request(self.command, self.path, body, dict(self.headers))
            answer = upstream.getresponse()
            content = answer.read()
        if fault is Fault.LOST_REPLY or fault is Fault.CUT_REPLY and not content:
            return self.reset()
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        if answer.chunked:
            self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        if fault is Fault.CUT_REPLY:
            self.wfile.write(content[: len(content) // 2])
            return self.reset()
        self.write_body(content, fault is Fault.SLOW_BYTES)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    def read_body(self, is_slow: bool) -> bytes:
        length = int(self.headers.get("Content-Length", 0))
        body = bytearray()
        while len(body) < length:
            part = self.rfile.read(min(length - len(body), SLOW_PART if is_slow else length))
            if not part:
                raise ConnectionAbortedError("the client left in the middle of its request")
            body += part
            if is_slow:
                self.server.proxy.await_end(Fault.SLOW_BYTES, SLOW_PAUSE)
        return bytes(body)

    def write_body(self, content: bytes, is_slow: bool) -> None:
        if not is_slow:
            self.wfile.write(content)
            return
        for start in range(0, len(content), SLOW_PART):
            self.server.proxy.await_end(Fault.SLOW_BYTES, SLOW_PAUSE)
            self.wfile.write(content[start : start + SLOW_PART])

    def refuse(self, status: int, code: str) -> None:
        content = f"<Error><Code>{code}</Code><Message>A fault of the test.</Message></Error>".encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/xml")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    def reset(self) -> None:
        """Ends the connection with RST."""
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close_connection = True
        # The socket stays open as long as its reader does.
        self.rfile.close()
        self.connection.close()


@contextlib.contextmanager
def proxy(server: s3.Endpoint, host: str = "127.0.0.1", seed: int = 0) -> Iterator[Proxy]:
    """Runs a healthy proxy on an IPv4 address, in threads of this process."""
    (port,) = configured.free_ports(1)
    with Listener((host, port), Relay) as listener:
        listener.proxy = Proxy(f"{host}:{port}", server, seed)
        threading.Thread(target=listener.serve_forever, args=(0.05,), name="S3 proxy", daemon=True).start()
        try:
            yield listener.proxy
        finally:
            listener.proxy.set(None)
            listener.shutdown()
