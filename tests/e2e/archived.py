"""A broker with an archive, and the commands that read it. For `test_archive_*.py`."""

import collections
import contextlib
import json
import signal
import struct
import subprocess

import cluster as e2e
import configured
import remoting

TOPIC, QUEUES = "Orders", 2
SETTINGS = {"archiveIntervalMillis": 100, "commitLogPreallocateBytes": 1 << 20, "mappedFileSizeCommitLog": 1 << 20}
# Unit: seconds.
TIMEOUT = 90

Message = collections.namedtuple("Message", "queue offset flag body properties")


def command(*arguments):
    return [e2e.binary(), *map(str, arguments)]


def run(*arguments, **options):
    return subprocess.run(
        command(*arguments),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
        **options,
    )


def must(*arguments, **options):
    done = run(*arguments, **options)
    assert done.returncode == 0, done.stderr
    return done


def result(*arguments, **options):
    """Returns the JSON output of a command."""
    return json.loads(must(*arguments, "--output", "json", **options).stdout)


def refusal(*arguments, **options):
    """Returns the last line of a command that must fail."""
    done = run(*arguments, **options)
    assert done.returncode == 1, (done.stdout, done.stderr)
    return done.stderr.splitlines()[-1]


@contextlib.contextmanager
def background(log, *arguments, **options):
    with open(log, "ab") as out:
        process = subprocess.Popen(
            command(*arguments), stdout=out, stderr=out, preexec_fn=e2e.end_with_parent, **options
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def decode(content):
    at = 0
    while at < len(content):
        size, queue, flag, offset, length = struct.unpack_from(">I8xIiQ56xI", content, at)
        tail = content[at + 88 + length : at + size]
        pairs = tail[3 + tail[0] :].decode().split("\2")
        properties = dict(pair.split("\1") for pair in pairs if pair)
        yield Message(queue, offset, flag, content[at + 88 : at + 88 + length], properties)
        at += size


def messages_at(address, topic=TOPIC, queues=QUEUES):
    found = []
    with remoting.Connection(address) as connection:
        for queue in range(queues):
            offset, end = remoting.queue_bounds(address, topic, queue)
            while offset < end:
                found += decode(remoting.pull(connection, topic, queue, offset)[1])
                offset = found[-1].offset + 1
    return found


def addresses(path):
    """Returns the part of the log that a slice has."""
    return range(*(int(boundary[:20]) for boundary in path.name.split("_")[:2]))


class Broker(configured.Brokers):
    """A group of one. It is not running yet."""

    def __init__(self, folder, **settings):
        folder.mkdir()
        super().__init__(folder, {**SETTINGS, **settings}, count=1)
        self.node = self.all_nodes["n1"]
        self.address, self.store = self.node["address"], self.data / "n1/store"
        self.sent = 0

    @property
    def conf(self):
        path = self.folder / "n1.conf"
        path.write_text(self.properties("n1"), encoding="utf-8")
        return path

    def halt(self):
        self.end(["n1"], signal.SIGTERM)

    def send(self, count, size=100, topic=TOPIC, properties="", **fields):
        """Sends numbered messages to the queues in turn."""
        with remoting.Connection(self.address) as connection:
            for _ in range(count):
                own = f"UNIQ_KEY\1{self.sent:032X}\2KEYS\1key{self.sent}\2TAGS\1tag\2{properties}"
                header = remoting.send_fields(topic, own, **{"queueId": self.sent % QUEUES, **fields})
                answer, _ = connection.call(remoting.SEND_MESSAGE, header, f"<secret {self.sent}>".encode().ljust(size))
                assert answer["code"] == remoting.SUCCESS, answer
                self.sent += 1

    def messages(self, topic=TOPIC, queues=QUEUES):
        return messages_at(self.address, topic, queues)

    def backup(self, name):
        """Makes a backup, so everything so far is in the archive."""
        return result("backup", "create", name, "--address", self.node["httpAddress"])

    def timelines(self):
        return result("backup", "list", "-c", self.conf)["timelines"]


class Site:
    """Creates brokers with the same archive, and ends them."""

    def __init__(self, folder, **settings):
        self.folder, self.settings, self.brokers = folder, settings, []

    def broker(self, name, **settings):
        self.brokers.append(Broker(self.folder / name, **{**self.settings, **settings}))
        return self.brokers[-1]

    def original(self, name="original", **settings):
        """Returns a running broker that has the topic."""
        broker = self.broker(name, **settings)
        broker.start()
        remoting.create_topic(broker.address, TOPIC, QUEUES)
        return broker

    def slices(self):
        """Returns the slices of an archive in a folder, without those that are being written."""
        return sorted(path for path in self.folder.glob("bucket/*/*/*/log/*") if "#" not in path.name)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for broker in self.brokers:
            broker.stop()
            assert not e2e.panics(broker.folder)


def in_folder(folder):
    """Returns a site whose archive is the folder `bucket`."""
    (folder / "bucket").mkdir()
    return Site(folder, archiveUrl=f"file://{folder}/bucket")


def in_bucket(folder, endpoint):
    """Returns a site whose archive is at an S3 server, under a prefix of its own."""
    credentials = endpoint.credentials_file(folder / "credentials")
    return Site(folder, archiveUrl=endpoint.url(folder.name), archiveCredentialsPath=credentials)
