#!/usr/bin/env python3
"""greedy.py [--full] [--beside BINARY] [CASE...]: clients that use as many resources as they can get.

One broker with a memory budget serves a well-behaved producer beside the greedy clients. These are slow readers, half
frames, long polls and reports for clients that do not read, connections that come and go, refused connections, and
offsets that are committed again and again. Memory must stay within the budget plus a margin and be released afterwards,
and the log must grow by nothing but messages. No send of the producer may fail. With RAFTMQ_CHECK_SPEED=1 its p99
must be at most five times what it is without the others, or 100 ms.

--beside runs another program first and prints its figures beside ours, without checking them. --full uses the original
load of each case, which needs 8 GiB of memory and some minutes.
"""

import contextlib
import json
import os
import pathlib
import resource
import selectors
import signal
import socket
import struct
import subprocess
import sys
import threading
import time

import cluster as e2e
import configured as own
import measure as usage
import remoting

MIB = 1 << 20
BUDGET = 256 * MIB
# Memory of the process outside the budget: the tail of the log, the consume queue, copies in kernel buffers, and what
# the allocator retains.
MARGIN = 160 * MIB
# Memory per connection for its buffers and its task.
CONNECTION = 64 << 10
# Memory that may remain after a burst: meanwhile the tail of the log (32 MiB) has been filled.
KEPT_MAX = 64 * MIB
# How long releasing memory takes at least and at most: the allocator returns it over 10 s, and its thread may be late.
# Unit: seconds.
SETTLE, SETTLE_MAX = 12, 30
# Alone, p99 is a few milliseconds; below this limit a factor means nothing on two cores shared with the greedy clients
# and other work. Without a memory budget it was 500 ms and more. Unit: ms.
P99_FLOOR = 100.0
P99_FACTOR = 5
LOG_MAX = 64 << 10
# What the log may grow by in addition to the messages: entry headers, and the topics and groups created.
STORED_MAX = 512 << 10

CONNECTIONS_MAX = 10_000


class Numbers:
    """The size of each load."""

    def __init__(self, is_full):
        # Whether the figures must be exact, or only within their limits.
        self.is_measured = is_full or e2e.CHECKS_SPEED
        self.seconds = 15 if is_full else 5
        self.readers = 60 if is_full else 20
        self.reader_pulls = 200 if is_full else 100
        self.half_frames = 200 if is_full else 60
        self.parked = 2000 if is_full else 400
        self.reports = 200 if is_full else 80
        self.bursts = 8 if is_full else 3
        self.burst = 9900 if is_full else 3000
        self.senders = 1000 if is_full else 300
        self.refused = 20_000 if is_full else 3000
        self.commits = 400_000 if is_full else 75_000


class Other:
    """The well-behaved producer: `raftmq bench produce` at a fixed rate."""

    def __init__(self, address, seconds):
        arguments = [e2e.binary(), "bench", "produce", "-b", address, "-t", "other", "--queues", "1"]
        arguments += ["-c", "2", "--rate", "200", "--size", "512", "--seconds", str(seconds)]
        arguments += ["--warmup", "1", "--interval", "0", "--format", "json"]
        self.process = subprocess.Popen(
            arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, preexec_fn=e2e.end_with_parent
        )

    def report(self):
        """Waits for the end of the run and returns (p99 in ms, failed sends by reason)."""
        out, errors = self.process.communicate(timeout=120)
        try:
            report = json.loads(out)
        except ValueError:
            raise e2e.Broken(f"bench produce: {out}{errors}") from None
        return report["latencyMs"]["p99"], report["failures"]


class Peak(threading.Thread):
    """Records the peak memory of a process."""

    def __init__(self, pid):
        super().__init__(daemon=True)
        self.pid = pid
        self.bytes = 0
        self.stopping = threading.Event()

    def run(self):
        while not self.stopping.is_set():
            with contextlib.suppress(OSError, e2e.Broken):
                self.bytes = max(self.bytes, e2e.memory_bytes(self.pid))
            self.stopping.wait(0.05)

    def stop(self):
        """Stops the thread and returns the peak."""
        self.stopping.set()
        self.join()
        return self.bytes


class Figures:
    """The measurements of one case with one program."""

    def __init__(self):
        self.before = self.peak = self.after = self.log = self.stored = 0
        self.p99_alone = self.p99 = self.cpu = 0.0
        self.failed = {}

    def p99_max(self):
        """Returns the limit of p99 beside greedy clients. Unit: ms."""
        return max(P99_FACTOR * self.p99_alone, P99_FLOOR)

    def line(self):
        """Formats the figures as a line."""
        memory = " / ".join(f"{value >> 20:5d}" for value in (self.before, self.peak, self.after))
        return (
            f"memory {memory} MiB, p99 {self.p99_alone:7.1f} -> {self.p99:7.1f} ms, "
            f"{sum(self.failed.values())} failed, {self.cpu:.1f} s of a core, {self.log >> 10} KiB of lines, "
            f"{self.stored >> 10} KiB stored beside messages"
        )


def connect(address, receive_buffer=None):
    """Opens a plain TCP connection."""
    stream = socket.socket()
    if receive_buffer:
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
    stream.settimeout(10)
    stream.connect(remoting.split(address))
    return stream


def close_all(streams):
    """Closes connections with a reset, without waiting for the server."""
    for stream in streams:
        with contextlib.suppress(OSError):
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        stream.close()


def push(streams, datas, until):
    """Sends data on each stream as fast as the server reads it, until the deadline; returns the number of bytes
    sent."""
    places = dict.fromkeys(streams, 0)
    with selectors.DefaultSelector() as open_ones:
        for stream in streams:
            stream.setblocking(False)
            open_ones.register(stream, selectors.EVENT_WRITE)
        while open_ones.get_map() and time.monotonic() < until:
            for key, _ in open_ones.select(0.2):
                stream = key.fileobj
                data = datas[stream]
                try:
                    places[stream] += stream.send(data[places[stream] : places[stream] + 262144])
                except BlockingIOError:
                    continue
                except OSError:
                    open_ones.unregister(stream)
                    continue
                if places[stream] >= len(data):
                    open_ones.unregister(stream)
    time.sleep(max(0, until - time.monotonic()))
    return sum(places.values())


def pull_request(topic, offset, suspend_ms, opaque):
    """Returns a pull request for one message."""
    fields = {
        "consumerGroup": "greedy",
        "topic": topic,
        "queueId": 0,
        "queueOffset": offset,
        "maxMsgNums": 32,
        "sysFlag": 6,
        "commitOffset": 0,
        "suspendTimeoutMillis": suspend_ms,
        "subscription": "*",
        "subVersion": 0,
        "expressionType": "TAG",
    }
    return remoting.encode(remoting.PULL_MESSAGE, fields, opaque=opaque)


def send(address, topic, body, count=1):
    """Stores messages."""
    client = remoting.Client([address])
    for number in range(count):
        header = client.try_send(topic, 0, f"{number:032X}", body)
        if header["code"] != remoting.SUCCESS:
            raise e2e.Broken(f"send: {header}")
    client.next_replica()


def slow_readers(address, numbers, stack):
    """Pulls large messages and never reads them."""
    topic = "slow_readers"
    remoting.create_topic(address, topic, 1)
    send(address, topic, os.urandom(256 << 10), 16)
    pulls = b"".join(pull_request(topic, 0, 0, number) for number in range(numbers.reader_pulls))

    def attack(until):
        streams = [connect(address, 4096) for _ in range(numbers.readers)]
        stack.callback(close_all, streams)
        push(streams, dict.fromkeys(streams, pulls), until)
        close_all(streams)

    return attack


def half_frames(address, numbers, stack):
    """Sends 15 of the 16 MiB of a frame."""
    frame = remoting.encode(remoting.SEND_MESSAGE, {"topic": "t"}, bytes(16 * MIB - 4096))

    def attack(until):
        streams = [connect(address) for _ in range(numbers.half_frames)]
        stack.callback(close_all, streams)
        push(streams, dict.fromkeys(streams, memoryview(frame)[: 15 * MIB]), until)
        close_all(streams)

    return attack


def parked_pulls(address, numbers, stack):
    """Sends one message that completes many long polls of a client that does not read."""
    topic = "parked_pulls"
    remoting.create_topic(address, topic, 1)
    pulls = b"".join(pull_request(topic, 0, 60_000, number) for number in range(numbers.parked))

    def attack(until):
        stream = connect(address, 4096)
        stack.callback(close_all, [stream])
        stream.sendall(pulls)
        # Give the broker time to suspend the pulls.
        time.sleep(1)
        send(address, topic, os.urandom(2 * MIB))
        time.sleep(max(0, until - time.monotonic()))
        close_all([stream])

    return attack


def unread_reports(address, numbers, stack, each=4, is_paced=True):
    """Asks for a consumer group with a huge subscription, and never reads the responses."""
    subscription = {"topic": "t", "subString": "x" * (3 * MIB), "subVersion": 1}
    group = {"groupName": "greedy", "messageModel": "BROADCASTING", "subscriptionDataSet": [subscription]}
    heartbeat = {"clientID": "greedy", "producerDataSet": [], "consumerDataSet": [group]}
    requests = remoting.encode(remoting.GET_CONSUMER_CONNECTIONS, {"consumerGroup": "greedy"}) * each

    def attack(until):
        member = remoting.Connection(address)
        stack.callback(member.close)
        header, _ = member.call(remoting.HEART_BEAT, {}, json.dumps(heartbeat).encode())
        if header["code"] != remoting.SUCCESS:
            raise e2e.Broken(f"heartbeat: {header}")
        streams = []
        stack.callback(close_all, streams)
        for _ in range(numbers.reports):
            streams.append(connect(address, 4096))
            streams[-1].sendall(requests)
            if is_paced:
                # So that even a slow build makes all the responses, which exceed the budget.
                streams[-1].recv(1, socket.MSG_PEEK)
        time.sleep(max(0, until - time.monotonic()))
        close_all(streams)
        member.close()

    return attack


def report_flood(address, numbers, stack):
    """Like `unread_reports`, but with more requests at once than all cores can answer within the timeout of a send."""
    return unread_reports(address, numbers, stack, each=32, is_paced=False)


def bursts(address, numbers, _stack):
    """Opens and closes many connections."""

    def attack(_until):
        request = remoting.encode(remoting.GET_ALL_TOPICS, {})
        for _ in range(numbers.bursts):
            streams = []
            for number in range(numbers.burst):
                streams.append(connect(address))
                streams[-1].sendall(request)
                # Limits the rate: this case is about memory, and connecting alone can keep two cores busy.
                if number % 20 == 0:
                    time.sleep(0.01)
            for stream in streams:
                stream.recv(4096)
            close_all(streams)

    return attack


def large_senders(address, numbers, stack):
    """Keeps connections open after sending 200 KiB on each."""
    topic = "large_senders"
    remoting.create_topic(address, topic, 1)
    client = remoting.Client([address])
    body = os.urandom(200 << 10)
    # Fill the tail of the log first, because its memory is not released.
    send(address, topic, body, 200)

    def attack(_until):
        for _ in range(numbers.senders):
            client.connection = remoting.Connection(address)
            stack.callback(client.connection.close)
            header = client.try_send(topic, 0, "0" * 32, body)
            if header["code"] != remoting.SUCCESS:
                raise e2e.Broken(f"send: {header}")

    return attack


def refusals(address, numbers, stack):
    """Opens more connections than a listener serves."""
    held = []

    def attack(_until):
        stack.callback(close_all, held)
        # Leave some connections to the producer and to the status requests of this script.
        held.extend(connect(address) for _ in range(CONNECTIONS_MAX))
        for _ in range(numbers.refused // 100):
            close_all([connect(address) for _ in range(100)])
        close_all(held)

    return attack


def repeated_commits(address, numbers, stack):
    """Commits offsets that are already committed, as consumers do with every pull."""
    topic, group, queues = "repeated_commits", "greedy", 64
    remoting.create_topic(address, topic, queues)
    remoting.create_group(address, group)
    fields = [
        {"consumerGroup": group, "topic": topic, "queueId": queue, "commitOffset": 0} for queue in range(queues)
    ]
    for queue in fields:
        remoting.ask(address, remoting.UPDATE_CONSUMER_OFFSET, queue)
    # The requests are one-way.
    commits = b"".join(remoting.encode(remoting.UPDATE_CONSUMER_OFFSET, queue, flag=2) for queue in fields)

    def attack(until):
        streams = [connect(address) for _ in range(4)]
        stack.callback(close_all, streams)
        data = commits * (numbers.commits // len(streams) // queues)
        taken = push(streams, dict.fromkeys(streams, data), until)
        close_all(streams)
        # If the broker reads none of them, it stores nothing either and the case proves nothing.
        if taken < len(data):
            raise e2e.Broken(f"of {numbers.commits} commits only {taken} bytes were taken")

    return attack


ALL = (slow_readers, half_frames, parked_pulls, unread_reports, bursts, large_senders, refusals, repeated_commits)
ALL += (report_flood,)
CASES = {case.__name__: case for case in ALL}
# Cases whose connections stay open.
STAYING = {"large_senders"}


def log_bytes(cluster):
    """Returns the size of the broker's log file. Unit: bytes."""
    return (cluster.folder / "n1.log").stat().st_size


def stored_bytes(cluster):
    """Returns how much the Raft log has grown beyond the messages. Unit: bytes."""
    messages = cluster.metric("n1", "raftmq_messages_stored_bytes_total")
    return int(cluster.metric("n1", "raftmq_log_end_physical_offset") - messages)


def measure(case, numbers, settings):
    """Runs one case against a new broker."""
    figures = Figures()
    with own.running_brokers(settings, count=1) as cluster, contextlib.ExitStack() as stack:
        node = cluster.nodes()["n1"]
        address, pid = node["address"], node["pid"]
        remoting.create_topic(address, "other", 1)
        attack = case(address, numbers, stack)
        figures.p99_alone, failed = Other(address, 3 if numbers.is_measured else 1).report()
        if failed:
            raise e2e.Broken(f"sends failed without anybody beside them: {failed}")
        figures.before = e2e.memory_bytes(pid)
        log_before, stored_before, cpu_before = log_bytes(cluster), stored_bytes(cluster), usage.cpu_seconds(pid)
        peak = Peak(pid)
        peak.start()
        other = Other(address, numbers.seconds)
        # Let the producer connect first; it does not measure its first second.
        time.sleep(0.7)
        attack(time.monotonic() + numbers.seconds)
        figures.p99, figures.failed = other.report()
        figures.peak = peak.stop()
        figures.cpu = usage.cpu_seconds(pid) - cpu_before
        if numbers.is_measured:
            time.sleep(SETTLE)
        figures.after = settled_memory(pid, figures.before + KEPT_MAX)
        figures.stored = stored_bytes(cluster) - stored_before
        if numbers.is_measured:
            # Measure again, because other work on the machine comes and goes.
            figures.p99_alone = max(figures.p99_alone, Other(address, 3).report()[0])
        figures.log = log_bytes(cluster) - log_before
    return figures


def settled_memory(pid, limit):
    """Returns the memory of a process once it is below `limit`, or has had enough time for that. Unit: bytes."""
    end = time.monotonic() + SETTLE_MAX
    while (memory := e2e.memory_bytes(pid)) > limit and time.monotonic() < end:
        time.sleep(0.2)
    return memory


def connections_of(name, numbers):
    """Returns how many connections the case has open at a time."""
    return {"bursts": numbers.burst, "large_senders": numbers.senders, "refusals": CONNECTIONS_MAX}.get(name, 200)


def judge(checks, name, figures, numbers):
    """Checks the limits."""
    own_memory = connections_of(name, numbers) * CONNECTION
    bound = figures.before + BUDGET + MARGIN + own_memory
    checks.check(figures.peak <= bound, f"{name}: memory is bounded", f"{figures.peak >> 20} of {bound >> 20} MiB")
    kept = KEPT_MAX + (own_memory if name in STAYING else 0)
    grown = figures.after - figures.before
    checks.check(grown <= kept, f"{name}: memory comes back", f"{grown >> 20} of {kept >> 20} MiB are kept")
    checks.check(not figures.failed, f"{name}: no send of the other client fails", figures.failed)
    p99_max = figures.p99_max()
    checks.speed(figures.p99 <= p99_max, f"{name}: p99 of the other client", f"{figures.p99:.1f} of {p99_max:.1f} ms")
    checks.check(figures.log <= LOG_MAX, f"{name}: the log stays small", f"{figures.log >> 10} KiB")
    if name == repeated_commits.__name__:
        checks.check(figures.stored <= STORED_MAX, f"{name}: nothing is stored", f"{figures.stored >> 10} KiB")


def run(checks):
    arguments = sys.argv[1:]
    beside = None
    if "--beside" in arguments:
        place = arguments.index("--beside")
        beside = pathlib.Path(arguments[place + 1]).resolve()
        del arguments[place : place + 2]
    numbers = Numbers("--full" in arguments)
    names = [argument for argument in arguments if argument != "--full"] or list(CASES)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    for name in names:
        if beside:
            with e2e.other_binary(beside):
                print(f"{name:13} beside: {measure(CASES[name], numbers, {}).line()}", flush=True)
        figures = measure(CASES[name], numbers, {"memoryBudgetBytes": BUDGET})
        print(f"{name:13} ours:   {figures.line()}", flush=True)
        judge(checks, name, figures, numbers)


if __name__ == "__main__":
    e2e.main(run)
