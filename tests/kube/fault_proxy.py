"""A proxy in front of the API server that kills operators at their writes: just before a write is executed, or just
after it, so that the operator never gets the answer."""

import collections
import http.client
import http.server
import os
import re
import signal
import threading

import api
import capsule
import rights
from component import pid

WRITES = {"POST", "PUT", "PATCH", "DELETE"}

# Headers that belong to a single connection, or that the proxy sets itself.
OWN_HEADERS = {"connection", "content-length", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}

# Timeout between two parts of an answer. A watch of the operators ends after 30 s. Unit: seconds.
SILENCE_MAX = 60

# Writes of the lease are exempt: without it no operator would ever get to a second write.
SPARED = "/leases"

# A step of the operator may consist of several writes, and an operator that is killed in between makes its successor
# start the step again. So the writes after which operators were killed most recently are let pass; otherwise a step
# with two writes would never complete.
PASSED = 8

KIND = re.compile(r"/namespaces/[^/]+/([^/?]+)(?:/[^/?]+(?:/([^/?]+))?)?")


class Faults:
    """Kills one operator, the `victim`, at its writes for the duration of the context: alternately before and after the
    write."""

    def __init__(self):
        self.victim = None
        # Requests for these paths fail, also outside of the context.
        self.failing = set()
        self.lock = threading.Lock()
        self.is_open = False
        self.is_before = True
        self.ended = None
        self.passed = collections.deque(maxlen=PASSED)
        # Number of kills by request.
        self.points = collections.Counter()

    def __enter__(self):
        self.is_open = True
        return self

    def __exit__(self, *_):
        self.is_open = False

    def kubeconfig(self, name):
        """Starts the proxy of an operator; returns the kubeconfig that leads to it."""
        server = Server(name, self)
        threading.Thread(target=server.serve_forever, name=f"way of {name}", daemon=True).start()
        text = rights.kubeconfig().read_text()
        host, port = server.server_address
        path = capsule.INSIDE / f"kubeconfig.{name}"
        path.write_text(re.sub(r"https://[0-9.:]+", f"http://{host}:{port}", text))
        return path

    def strikes(self, name, method, path, is_before):
        """Kills the operator if this is the time for it; returns whether it did. Each process is killed only once."""
        if not self.is_open or name != self.victim or method not in WRITES or SPARED in path:
            return False
        with self.lock:
            process = pid(name)
            if is_before != self.is_before or process == self.ended or (method, path) in self.passed:
                return False
            try:
                os.kill(process, signal.SIGKILL)
            except ProcessLookupError:
                return False
            self.ended = process
            self.is_before = not self.is_before
            if not is_before:
                self.passed.append((method, path))
            found = KIND.search(path)
            kind = "/".join(filter(None, found.groups())) if found else path
            self.points[f"{'before' if is_before else 'after'} {method} {kind}"] += 1
            return True


class Server(http.server.ThreadingHTTPServer):
    """The proxy of one operator."""

    daemon_threads = True

    def __init__(self, name, faults):
        super().__init__(("127.0.0.1", 0), Handler)
        self.name = name
        self.faults = faults
        self.client = api.Api()

    def handle_error(self, request, client_address):
        """Ignores errors: a killed operator breaks its connections."""


class Handler(http.server.BaseHTTPRequestHandler):
    """A connection of an operator, with its own connection to the API server."""

    protocol_version = "HTTP/1.1"
    upstream = None

    def log_message(self, format, *args):  # pylint: disable=redefined-builtin
        """Disables the request log."""

    def finish(self):
        if self.upstream is not None:
            self.upstream.close()
        super().finish()

    def forward(self):
        """Forwards a request and returns its answer, unless the operator is killed here."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        faults, name = self.server.faults, self.server.name
        if self.path.partition("?")[0] in faults.failing:
            self.send_error(http.HTTPStatus.INTERNAL_SERVER_ERROR)
            return
        if faults.strikes(name, self.command, self.path, True):
            self.close_connection = True
            return
        response = self.ask(body)
        if faults.strikes(name, self.command, self.path, False):
            self.close_connection = True
            return
        self.answer(response)

    def ask(self, body):
        """Returns the answer of the API server. Reconnects once if an idle connection was broken."""
        headers = {key: value for key, value in self.headers.items() if key.lower() not in OWN_HEADERS}
        for attempt in range(2):
            is_fresh = self.upstream is None
            if is_fresh:
                self.upstream = self.server.client.connect(SILENCE_MAX)
            try:
                self.upstream.request(self.command, self.path, body or None, headers)
                return self.upstream.getresponse()
            except (OSError, http.client.HTTPException):
                self.upstream.close()
                self.upstream = None
                if is_fresh or attempt:
                    raise
        return None

    def answer(self, response):
        """Streams an answer, because a watch stays open for a long time."""
        self.send_response_only(response.status, response.reason)
        for key, value in response.getheaders():
            if key.lower() not in OWN_HEADERS:
                self.send_header(key, value)
        if response.chunked:
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            while data := response.read1(65536):
                self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
            self.wfile.write(b"0\r\n\r\n")
            return
        data = response.read()
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = forward  # noqa: N815
