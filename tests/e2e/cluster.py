"""A `raftmq local` cluster for the scripts in this folder, load on it, and checks of the messages it stores.

Everything listens on 127.0.0.1 and ends with the process that started it: `raftmq local` gets SIGTERM when its parent
dies, and its servers end with it.
"""

import atexit
import base64
import collections
import contextlib
import ctypes
import fcntl
import http.client
import json
import math
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback

import log_files

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]

# Timeouts. Generous, because two slow cores may also be compiling something. Unit: seconds.
START_TIMEOUT = 90
LEADER_TIMEOUT = 30
CATCH_UP_TIMEOUT = 60
STOP_TIMEOUT = 40

# Polling interval. Unit: seconds.
POLL = 0.02
# A broker refreshes the indexes in its status every 200 ms. Unit: seconds.
STATUS_AGE_MAX = 0.25

# Speed depends on the machine and its other work, so only the stage bench checks it.
CHECKS_SPEED = os.environ.get("RAFTMQ_CHECK_SPEED") == "1"


class Broken(Exception):
    """An error that ends the script."""


class Checks:
    """Prints PASS or FAIL for each check and counts the failures."""

    any_failed = False

    def __init__(self):
        self.failed = 0

    def check(self, ok, name, detail=""):
        """Records one check; `detail` is printed if it failed. Returns `ok`."""
        if ok:
            print(f"PASS {name}")
        else:
            self.failed += 1
            Checks.any_failed = True
            print(f"FAIL {name}: {detail}")
        return ok

    def speed(self, ok, name, detail=""):
        """Records a limit against regression if RAFTMQ_CHECK_SPEED=1; otherwise only prints its result."""
        if CHECKS_SPEED:
            self.check(ok, name, detail)
        else:
            print(f"speed limit {'kept' if ok else 'exceeded'}: {name} {detail}")

    def goal(self, ok: object, name: str, detail: object = "") -> None:
        """Prints whether a goal is met. It is no test: it neither passes nor fails."""
        print(f"NOTE goal {'met' if ok else 'missed'}: {name}" + (f" ({detail})" if detail != "" else ""))


def built(name):
    """Returns where cargo puts a program built with --release."""
    return pathlib.Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")) / "release" / name


def binary():
    """Returns the program to test: $RAFTMQ_BINARY, or else the one that cargo builds with --release."""
    path = pathlib.Path(os.environ.get("RAFTMQ_BINARY") or built("raftmq"))
    if not os.access(path, os.X_OK):
        raise Broken(f"{path} is no program; cargo build --release, or set RAFTMQ_BINARY")
    return str(path.resolve())


@contextlib.contextmanager
def other_binary(path):
    """Tests the program at `path` instead, for the duration of the context."""
    before = os.environ.get("RAFTMQ_BINARY")
    os.environ["RAFTMQ_BINARY"] = str(path)
    try:
        yield
    finally:
        del os.environ["RAFTMQ_BINARY"]
        if before is not None:
            os.environ["RAFTMQ_BINARY"] = before


def await_that(what, seconds, condition):
    """Polls until `condition()` is true and returns its value."""
    end = time.monotonic() + seconds
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > end:
            raise Broken(f"gave up waiting for {what} after {seconds} s")
        time.sleep(POLL)


# Open files whose locks reserve ports for this process until it ends.
RESERVED = []


def reserve(port):
    """Reserves a port, and its neighbours up to the next multiple of 4, against scripts that run at the same time: a
    server may start listening there minutes after the port was chosen. Returns False if another script has reserved
    it."""
    # One folder per user: other users cannot open files that root created.
    folder = pathlib.Path(tempfile.gettempdir(), f"raftmq-test-ports-{os.getuid()}")
    folder.mkdir(exist_ok=True)
    lock = open(folder / str(port // 4), "w", encoding="utf-8")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        lock.close()
        return False
    RESERVED.append(lock)
    return True


@contextlib.contextmanager
def no_other_start():
    """Keeps other scripts from starting `raftmq local`, which takes the first ports that it finds free."""
    with open(pathlib.Path(tempfile.gettempdir(), f"raftmq-test-start-{os.getuid()}"), "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def end_with_parent():
    """Runs in a child process: requests SIGTERM when the parent dies, for whatever reason."""
    ctypes.CDLL(None).prctl(1, signal.SIGTERM)


def send_signal(process: subprocess.Popen[bytes], number: int) -> None:
    """Signals a child. After SIGSTOP it waits for all threads, which on a busy machine go on serving for a moment."""
    process.send_signal(number)
    if number == signal.SIGSTOP and process.returncode is None:
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


def memory_bytes(pid, field="VmRSS"):
    """Returns the memory of a process as the kernel reports it; VmHWM is the peak of VmRSS."""
    for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(field + ":"):
            return int(line.split()[1]) * 1024
    raise Broken(f"process {pid} has no {field}")


class Cluster:
    """`raftmq local` in a temporary folder."""

    # What `status` signs in with, and its TLS settings: see `remoting.Connection`.
    credentials = None
    tls = None
    # The usual Raft ports are in the ephemeral range, where a connection may take one while its broker is down.
    has_low_ports = True

    def __init__(self, folder):
        self.folder = folder
        self.data = folder / "data"
        self.output = folder / "local.out"
        # More options of `raftmq local`.
        self.options = []
        self.process = None

    def program(self):
        """Returns the program to run."""
        return binary()

    def start(self):
        """Starts the cluster and waits until every node is ready."""
        with no_other_start():
            self.start_alone()

    def start_alone(self):
        """Does the same while no other script starts a cluster."""
        arguments = [self.program(), "local", "--data-dir", str(self.data), *self.options]
        with open(self.output, "ab") as out:
            self.process = subprocess.Popen(
                arguments,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=subprocess.STDOUT,
                env={**os.environ, "RAFTMQ_LOCAL_LOW_PORTS": "1" if self.has_low_ports else ""},
                preexec_fn=end_with_parent,
            )

        def is_ready():
            if self.process.poll() is not None:
                raise Broken(f"raftmq local ended:\n{self.output.read_text()}")
            return "ready after" in self.output.read_text()

        await_that("the cluster to start", START_TIMEOUT, is_ready)

    def stop(self):
        """Stops the cluster with SIGINT, as Ctrl-C does."""
        if self.process is None or self.process.poll() is not None:
            return
        self.process.send_signal(signal.SIGINT)
        try:
            self.process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def description(self):
        """Returns the contents of local.json."""
        return json.loads((self.data / "local.json").read_text())

    def nodes(self):
        """Returns the nodes by name."""
        return {node["name"]: node for node in self.description()["nodes"]}

    def addresses(self):
        """Returns the client addresses of the brokers."""
        return [node["address"] for node in self.description()["nodes"]]

    def name_server(self):
        """Returns the client address of the name server."""
        return self.description()["nameServer"]

    def status(self, name):
        """Returns the answer to GET /status, or None if the node does not answer."""
        address = self.nodes()[name]["httpAddress"]
        return http_status(address, credentials=self.credentials, tls=self.tls)

    def leader(self, besides=()):
        """Returns the name of the leader, or None if there is none. The highest term wins: a deposed leader may not
        know yet that it has been replaced."""
        leaders = []
        for name in self.nodes():
            status = None if name in besides else self.status(name)
            if status and status["role"] == "LEADER":
                leaders.append((status["term"], name))
        return max(leaders)[1] if leaders else None

    def await_leader(self, besides=()):
        """Waits for a leader and returns its name."""
        return await_that("a leader", LEADER_TIMEOUT, lambda: self.leader(besides))

    def kill(self, *names):
        """Kills nodes with SIGKILL, all at once, and waits until `raftmq local` has noticed."""
        nodes = self.nodes()
        pids = [nodes[name]["pid"] for name in names]
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        self.await_gone(names)

    def await_gone(self, names):
        """Waits until `raftmq local` has noticed that these nodes ended."""

        def gone():
            nodes = self.nodes()
            return all(nodes[name]["pid"] is None for name in names)

        await_that(f"the end of {', '.join(names)}", STOP_TIMEOUT, gone)

    def restart(self, name):
        """Starts a node that has ended."""
        arguments = [self.program(), "local", "restart", name, "--data-dir", str(self.data)]
        done = subprocess.run(arguments, capture_output=True, text=True, timeout=60, check=False)
        if done.returncode != 0:
            raise Broken(f"raftmq local restart {name}: {done.stdout}{done.stderr}")

    def await_caught_up(self, name):
        """Waits until a node has applied everything that the leader had committed when it was asked. A node that
        restarts quickly may be that leader itself."""

        def caught_up():
            own = self.status(name)
            if not own or not own["ready"] or own["role"] not in ("FOLLOWER", "LEADER"):
                return False
            leader = self.leader()
            if leader is None:
                return False
            status = self.status(leader)
            if not status or status["term"] != own["term"]:
                return False
            goal = status["committedIndex"] or 0
            return await_applied(name, goal)

        def await_applied(follower, goal):
            end = time.monotonic() + 5
            while time.monotonic() < end:
                status = self.status(follower)
                if status and (status["appliedIndex"] or 0) >= goal:
                    return True
                time.sleep(POLL)
            return False

        await_that(f"{name} to catch up", CATCH_UP_TIMEOUT, caught_up)

    def ends(self):
        """Returns the end of each node's log, with a checksum of its contents."""
        return {name: log_files.Log(node["dataDir"]).end() for name, node in self.nodes().items()}

    def await_all_equal(self):
        """Waits until every node has applied the same last entry and the log files hold the same bytes up to it. No
        client may be writing."""

        def equal():
            all_of = [self.status(name) for name in self.nodes()]
            if not all(status and status["ready"] for status in all_of):
                return False
            if len({(status["lastIndex"], status["appliedIndex"]) for status in all_of}) > 1:
                return False
            # A node that has just installed a checkpoint has no entry yet.
            ends = set(self.ends().values()) - {None}
            # A status is a moment old, so all of them may still describe the log before its last entry.
            return len(ends) == 1 and ends.pop()[2] == all_of[0]["appliedIndex"]

        try:
            await_that("all nodes to have the same log", CATCH_UP_TIMEOUT, equal)
        except Broken as error:
            raise Broken(f"{error}: {self.ends()}") from None


def http_get(address, path, credentials=None, tls=None):
    """Returns the body of an answer with status 200, or None."""
    host, port = address.rsplit(":", 1)
    host = host.strip("[]")
    if tls:
        connection = http.client.HTTPSConnection(host, int(port), timeout=2, context=tls)
    else:
        connection = http.client.HTTPConnection(host, int(port), timeout=2)
    headers = {"Authorization": b"Basic " + base64.b64encode(":".join(credentials).encode())} if credentials else {}
    try:
        connection.request("GET", path, headers=headers)
        answer = connection.getresponse()
        body = answer.read()
        return body if answer.status == 200 else None
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def http_status(address, **security):
    """Returns the answer to GET /status, or None."""
    body = http_get(address, "/status", **security)
    try:
        return json.loads(body) if body is not None else None
    except ValueError:
        return None


def panics(folder):
    """Returns the log lines below a folder that report a panic. A broker must never panic, not even while it stops."""
    logs = [path for pattern in ("*.log", "*.out") for path in folder.rglob(pattern) if path.is_file()]
    lines = [line for path in logs for line in path.read_text(errors="replace").splitlines()]
    return [line for line in lines if " panicked at " in line]


@contextlib.contextmanager
def temporary_folder():
    """Yields a temporary folder; it is kept for its logs if the script fails."""
    folder = pathlib.Path(tempfile.mkdtemp(prefix="raftmq-e2e."))
    try:
        yield folder
        if found := panics(folder):
            raise Broken(f"a program has panicked: {found[:3]}")
    except BaseException:
        print(f"data and logs: {folder}", file=sys.stderr)
        raise
    if Checks.any_failed:
        print(f"data and logs: {folder}", file=sys.stderr)
        return
    shutil.rmtree(folder, ignore_errors=True)


@contextlib.contextmanager
def running_cluster():
    """Yields a cluster that is ready, and stops it in any case."""
    with temporary_folder() as folder:
        cluster = Cluster(folder)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()


class Load:
    """`raftmq bench produce` in the background."""

    def __init__(self, cluster, topic, rate=400, connections=4, in_flight=1, queues=4, size=128):
        self.topic = topic
        self.queues = queues
        self.ack_log = cluster.folder / f"{topic}.acks"
        arguments = [binary(), "bench", "produce", "-t", topic, "--queues", str(queues)]
        for address in cluster.addresses():
            arguments += ["-b", address]
        arguments += ["-c", str(connections), "--in-flight", str(in_flight), "--rate", str(rate)]
        arguments += ["--size", str(size)]
        # A limit far beyond the end of the script, in case nothing stops the load.
        arguments += ["--seconds", "3600", "--interval", "0", "--format", "json"]
        arguments += ["--ack-log", str(self.ack_log)]
        self.process = subprocess.Popen(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            preexec_fn=end_with_parent,
        )
        self.report = None

    def finish(self):
        """Stops the load and returns its report."""
        if self.report is None:
            self.process.send_signal(signal.SIGINT)
            out, errors = self.process.communicate(timeout=60)
            if self.process.returncode != 0:
                raise Broken(f"bench produce: {out}{errors}")
            self.report = json.loads(out)
        return self.report

    def kill(self):
        """Kills the process if it is still running."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.communicate()

    def acks(self):
        """Returns the acknowledged messages as (key, queue id, queue offset). Call it after the load has ended."""
        return read_message_log(self.ack_log)

    def acknowledged(self):
        """Returns roughly how many messages have been acknowledged so far."""
        try:
            return self.ack_log.read_bytes().count(b"\n")
        except FileNotFoundError:
            return 0


class Consumer:
    """`raftmq bench consume` in the background, committing offsets for a group."""

    def __init__(self, addresses, topic, group):
        arguments = [binary(), "bench", "consume", "-b", ";".join(addresses), "-t", topic, "-g", group]
        # A limit far beyond the end of the script, in case nothing stops the consumer.
        arguments += ["--seconds", "86400", "--interval", "0"]
        self.process = subprocess.Popen(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            preexec_fn=end_with_parent,
        )

    def kill(self):
        """Kills the process."""
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def loads(*all_of):
    """Kills the loads that are still running when the context ends."""
    try:
        yield all_of
    finally:
        for load in all_of:
            load.kill()


def read_message_log(path):
    """Reads a file of lines `KEY QUEUE_ID QUEUE_OFFSET`."""
    messages = []
    with open(path, encoding="ascii") as lines:
        for line in lines:
            key, queue_id, offset = line.split()
            messages.append((key, int(queue_id), int(offset)))
    return messages


def consume_all(cluster, topic, queues, address):
    """Reads a whole topic from one replica, as (key, queue id, queue offset) in the order received."""
    path = cluster.folder / f"{topic}.{address.replace(':', '-')}.received"
    arguments = [binary(), "bench", "consume", "-b", address, "-t", topic]
    arguments += ["--queues", str(queues), "--no-commit", "--until-empty", "--seconds", "300"]
    arguments += ["--interval", "0", "--format", "json", "--message-log", str(path)]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=330, check=False)
    if done.returncode != 0:
        raise Broken(f"bench consume from {address}: {done.stdout}{done.stderr}")
    return read_message_log(path)


def check_topic(checks, cluster, topic, queues, acks, ordered):
    """Checks that nothing acknowledged is lost, offsets are dense and the replicas are equal.

    `ordered`: one message was in flight per connection, so each sender's order must be kept.
    """
    contents = {}
    for address in cluster.addresses():
        received = consume_all(cluster, topic, queues, address)
        content = {(queue_id, offset): key for key, queue_id, offset in received}
        contents[address] = content
        problems = [] if acks else ["no message was acknowledged"]
        if len(content) < len(received):
            problems.append(f"{len(received) - len(content)} offsets came twice")
        lost = [ack for ack in acks if content.get((ack[1], ack[2])) != ack[0]]
        if lost:
            there = [content.get((ack[1], ack[2])) for ack in lost[:3]]
            problems.append(f"{len(lost)} are lost, the first {lost[:3]}, at their places {there}")
        gaps = missing_offsets(content)
        if gaps:
            problems.append(f"{len(gaps)} offsets missing, the first {gaps[:5]}")
        checks.check(
            not problems,
            f"{topic} at {address}: {len(acks)} acknowledged messages, each at its offset, no gaps",
            "; ".join(problems),
        )
    first, *others = contents.values()
    for address, other in zip(list(contents)[1:], others):
        differing = [place for place in first.keys() | other.keys() if first.get(place) != other.get(place)]
        checks.check(
            not differing,
            f"{topic} at {address}: equal to the first replica ({len(first)} messages)",
            f"{len(differing)} places differ, {sorted(differing)[:3]}",
        )
    if ordered:
        swapped = out_of_order(acks)
        checks.check(not swapped, f"{topic}: each sender's order is kept", f"not at {swapped[:3]}")
    twice = len(first) - len(set(first.values()))
    print(f"{topic}: {len(acks)} acknowledged, {len(first)} stored, {twice} stored twice")


def missing_offsets(content):
    """Returns the offsets of each queue, from 0 to its last one, that hold no message."""
    ends = {}
    for queue_id, offset in content:
        ends[queue_id] = max(ends.get(queue_id, 0), offset + 1)
    return [
        (queue_id, offset)
        for queue_id, end in sorted(ends.items())
        for offset in range(end)
        if (queue_id, offset) not in content
    ]


def out_of_order(acks):
    """Returns the keys that come before an older message of the same sender and queue. A key consists of 12 digits for
    the run, 4 for the connection and 16 of a counter."""
    newest = {}
    swapped = []
    for key, queue_id, _ in sorted(acks, key=lambda ack: (ack[1], ack[2])):
        sender, number = (key[:16], queue_id), int(key[16:], 16)
        if number <= newest.get(sender, -1):
            swapped.append(key)
        newest[sender] = max(number, newest.get(sender, -1))
    return swapped


def percentile(values, share):
    """Returns the smallest value that at least `share` of the values do not exceed."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(len(ordered) * share) - 1)]


def summary(reasons):
    """Returns how often each reason occurred."""
    return dict(collections.Counter(reasons))


def longest_gap(times, begin, end):
    """Returns the longest time between two neighbouring moments that overlaps a span. A gap that is still open ends
    with the span."""
    times = sorted(times)
    if not times or times[-1] < end:
        times.append(end)
    gaps = [after - before for before, after in zip(times, times[1:]) if after >= begin and before <= end]
    return max(gaps, default=end - begin)


def gap_line(name, gaps):
    """Formats gaps, given in seconds, as one line."""
    shown = [1000 * value for value in (percentile(gaps, 0.5), percentile(gaps, 0.99), max(gaps))]
    return f"{name}: p50 {shown[0]:.0f} ms, p99 {shown[1]:.0f} ms, max {shown[2]:.0f} ms over {len(gaps)}"


def watch_threads(checks):
    """Counts a thread that ends with an exception as a failed check: whatever it was to do or observe is missing."""
    tell = threading.excepthook

    def failed(found):
        if found.exc_type is not SystemExit:
            tell(found)
            name = found.thread.name if found.thread else "a thread"
            checks.check(False, f"{name} goes on", f"{found.exc_type.__name__}: {found.exc_value}")

    threading.excepthook = failed


def terminated(_number, frame):
    """Ends the script like an exception does, so that everything is stopped. Prints where it was, in case it hung."""
    print("terminated at", file=sys.stderr)
    traceback.print_stack(frame)
    sys.exit(143)


# The exit status of the script, once `main` knows it.
OUTCOME: list[int] = []


@atexit.register
def end_before_c_libraries() -> None:
    """Runs after the exit handlers that were added later. OpenSSL's own crashes if a daemon thread still uses TLS."""
    if OUTCOME:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(OUTCOME[0])


def main(run):
    """Runs `run(checks)` and exits with 1 if a check failed."""
    signal.signal(signal.SIGTERM, terminated)
    checks = Checks()
    watch_threads(checks)
    name = pathlib.Path(sys.argv[0]).name
    try:
        run(checks)
    except Exception as error:  # pylint: disable=broad-except
        if not isinstance(error, Broken):
            traceback.print_exc()
        checks.check(False, name, f"{type(error).__name__}: {error}")
    OUTCOME.append(1 if checks.failed else 0)
    sys.exit(OUTCOME[0])
