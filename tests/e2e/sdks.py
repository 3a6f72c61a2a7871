"""Drives RocketMQ's gRPC SDKs, so that one scenario serves all languages.

Each SDK has a driver in tests/compat, which reads commands and carries them out side by side. Its lines, in both
directions, are `key=value` fields with tabs between them. An answer begins with `to=` and the command's `call`; a
received message begins with `to=` and the name of its `client`.

A driver's listener fails the body "poison". Its transaction checker commits the body "open" and knows no other.
"""

import contextlib
import functools
import itertools
import json
import os
import queue
import subprocess
import threading
import time

import cluster as e2e
import remoting

COMPAT = e2e.REPOSITORY / "tests/compat"
JAVA_DRIVERS = {"sdk52": "sdk.Driver52", "sdk50": "sdk.Driver", "spring": "sdk.SpringDriver"}
# For a command or a message. Unit: seconds.
TIMEOUT = 120
GET_TOPIC_CONFIG = 351


class Failed(Exception):
    """An error that the SDK reported."""


@functools.cache
def installed(sdk):
    """Installs an SDK; returns its class path or its folder."""
    script = "java/classpaths.sh" if sdk in JAVA_DRIVERS else "sdk/prepare.sh"
    return subprocess.check_output([COMPAT / script, sdk], text=True).strip()


def launch(sdk, home, program=None, ca_file=None):
    """Returns the arguments of `subprocess.Popen` for a program that uses an SDK; by default for its driver."""
    place = installed(sdk)
    environment = {"PATH": os.environ["PATH"], "HOME": home, "LC_ALL": "C.UTF-8"}
    if ca_file:
        environment |= {"GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": ca_file, "SSL_CERT_FILE": ca_file}
    if sdk == "python":
        command = [f"{place}/bin/python", COMPAT / "sdk/python/offline.py", program or COMPAT / "sdk/python/driver.py"]
    elif sdk == "node":
        environment["NODE_PATH"] = f"{place}/node_modules"
        command = ["node", program or COMPAT / "sdk/node/driver.js"]
    elif sdk == "rust":
        command = [f"{place}/target/debug/driver"]
    else:
        options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Duser.home={home}"]
        command = ["java", *options, "-cp", place, program or JAVA_DRIVERS[sdk]]
    return {"args": command, "env": environment, "cwd": home, "encoding": "utf-8", "preexec_fn": e2e.end_with_parent}


class Driver:
    """The process of a driver. `defaults` go to all its clients: endpoints, timeout, tls, user and secret."""

    def __init__(self, process, log, defaults):
        self.process, self.log, self.defaults = process, log, defaults
        self.boxes, self.numbers, self.writing = {}, itertools.count(), threading.Lock()

    def read(self):
        for line in self.process.stdout:
            self.log.write(f"{time.time():.3f} {line}")
            if line.startswith("to=") and line.endswith("\n"):
                fields = dict(field.split("=", 1) for field in line[:-1].split("\t") if field)
                self.boxes[fields.pop("to")].put({**fields, "time": time.time()})

    def new_box(self):
        name = str(next(self.numbers))
        return name, self.boxes.setdefault(name, queue.Queue())

    def call(self, **command):
        name, box = self.new_box()
        fields = [f"{key}={value}" for key, value in {**command, "call": name}.items() if value is not None]
        with self.writing:
            print(*fields, sep="\t", file=self.process.stdin, flush=True)
        try:
            answer = box.get(timeout=TIMEOUT)
        except queue.Empty:
            raise e2e.Broken(f"no answer to {command['do']}; exit code: {self.process.poll()}") from None
        del self.boxes[name]
        if "error" in answer:
            raise Failed(answer["error"])
        return answer

    def producer(self, *topics, **options):
        return Client(self, "producer", {"topics": ",".join(topics), **options})

    def consumer(self, kind, topic, group, **options):
        """`kind` is simple, push, lite_simple or lite_push."""
        return Client(self, kind, {"topic": topic, "group": group, "filter": "*", **options})


@contextlib.contextmanager
def running_driver(sdk, folder, ca_file=None, **defaults):
    """Yields a driver. Its output and the SDK's own logs are kept in `folder`."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        open(folder / f"{sdk}.out", "a", buffering=1, encoding="utf-8") as log,
        subprocess.Popen(**launch(sdk, folder, ca_file=ca_file), **pipes, stderr=log) as process,
    ):
        driver = Driver(process, log, defaults)
        reader = threading.Thread(target=driver.read)
        reader.start()
        try:
            yield driver
        finally:
            process.kill()
            reader.join()


class Client:
    """A producer or consumer inside a driver."""

    def __init__(self, driver, kind, options):
        self.driver, self.is_simple = driver, kind.endswith("simple")
        self.name, self.inbox = driver.new_box()
        self.do(kind, **driver.defaults | options)

    def do(self, action, **fields):
        return self.driver.call(do=action, client=self.name, **fields)

    def send(self, topic, body, tag="tag", key="key", color="grey", **fields):
        return self.do("send", topic=topic, body=body, tag=tag, key=key, color=color, **fields)

    def settle(self, action, message, **fields):
        """`action` is ack or change. The Java drivers number their deliveries; the others go by the id."""
        self.do(action, id=message["id"], delivery=message.get("delivery"), **fields)

    def take(self, count, ack=True):
        """Returns the next messages. Unless acknowledged, they stay invisible for longer than any test waits."""
        messages, end = [], time.monotonic() + TIMEOUT
        while len(messages) < count:
            assert time.monotonic() < end, f"{count} messages were expected: {messages}"
            if self.is_simple and self.inbox.empty():
                self.do("receive", invisible=5 * TIMEOUT)
            with contextlib.suppress(queue.Empty):
                messages.append(self.inbox.get(block=not self.is_simple, timeout=1))
                if self.is_simple and ack:
                    self.settle("ack", messages[-1])
        return messages

    def bodies(self, count):
        return [message["body"] for message in self.take(count)]


class Resources:
    """Creates topics and groups, whose names begin with `sdk`."""

    def __init__(self, brokers):
        self.brokers, self.numbers = brokers, itertools.count()
        self.security = {"credentials": brokers.credentials, "tls": brokers.tls}

    def create(self, request, *arguments, **fields):
        """Makes a request at the leader, which may be slow or change on a busy machine."""
        end = time.monotonic() + TIMEOUT
        while True:
            address = self.brokers.nodes()[self.brokers.await_leader()]["address"]
            try:
                return request(address, *arguments, **fields, **self.security)
            except (OSError, remoting.Failed):
                if time.monotonic() > end:
                    raise
                time.sleep(0.5)

    def await_topic(self, topic):
        """Waits until every member knows a topic."""
        for node in self.brokers.nodes().values():
            e2e.await_that(topic, TIMEOUT, functools.partial(self.knows, node["address"], topic))

    def knows(self, address, topic):
        with (
            contextlib.suppress(OSError, remoting.Failed),
            remoting.Connection(address, TIMEOUT, **self.security) as connection,
        ):
            return connection.call(GET_TOPIC_CONFIG, {"topic": topic})[0]["code"] == 0

    def topic(self, kind="NORMAL", queues=1):
        name = f"sdk_{kind}_{next(self.numbers)}"
        self.create(remoting.create_topic, name, queues, attributes=f"+message.type={kind}")
        self.await_topic(name)
        return name

    def group(self, **config):
        name = f"sdk_group_{next(self.numbers)}"
        body = json.dumps({"groupName": name, **config}).encode()
        self.create(remoting.ask, remoting.CREATE_GROUP, body=body)
        return name
