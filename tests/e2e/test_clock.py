"""A single broker whose machine's clock is set while it runs. The simulation has the groups, and the long waits."""

import contextlib
import json
import os
import subprocess
import time

import pytest

import cluster as e2e
import configured
import crowd
import remoting

pytestmark = pytest.mark.e2e

TOPIC = "Orders"
TIMEOUT = 60
SEARCH_OFFSET_BY_TIMESTAMP = 29
DAY_MS = 86_400_000


class Machine:
    """A broker, and the file from which libfaketime reads the offset of its clock."""

    def __init__(self, clock_file):
        self.clock_file = clock_file
        self.sent = 0

    def prepare(self, group):
        self.group = group
        library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
        clock = {"FAKETIME_TIMESTAMP_FILE": str(self.clock_file), "FAKETIME_NO_CACHE": "1"}
        environment = {**os.environ, **clock, "LD_PRELOAD": library, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        group.launch = lambda _: {"env": environment}
        return contextlib.nullcontext()

    @property
    def address(self):
        return self.group.addresses()[0]

    def set_clock(self, days):
        new = self.clock_file.with_suffix(".new")
        new.write_text(f"{days:+}d")
        new.replace(self.clock_file)

    def await_skew(self, is_skewed):
        def is_reported():
            return "ClockSkew" in [problem["reason"] for problem in self.group.status("n1").get("problems", [])]

        e2e.await_that("the broker to notice", TIMEOUT, lambda: is_reported() == is_skewed)

    def send(self, count):
        client = remoting.Client([self.address])
        for _ in range(count):
            assert client.try_send(TOPIC, 0, f"{self.sent:032X}", b"paid")["code"] == 0
            self.sent += 1

    def search(self, time_ms):
        fields = {"topic": TOPIC, "queueId": 0, "timestamp": time_ms}
        with remoting.Connection(self.address) as connection:
            header, _ = connection.call(SEARCH_OFFSET_BY_TIMESTAMP, fields)
        return int(header["extFields"]["offset"])

    def export(self, *arguments):
        folder = os.path.join(self.group.all_nodes["n1"]["dataDir"], "store")
        output = subprocess.check_output([e2e.binary(), "log", "export", folder, *map(str, arguments)], timeout=TIMEOUT)
        return [json.loads(line)["queueOffset"] for line in output.splitlines()]


@contextlib.contextmanager
def started(tmp_path, days, **settings):
    machine = Machine(tmp_path / "clock")
    machine.set_clock(days)
    with configured.running_brokers(settings, machine.prepare, count=1):
        remoting.create_topic(machine.address, TOPIC, 1)
        yield machine


def now_ms():
    """Returns a time that no message has."""
    time.sleep(0.01)
    now = int(time.time() * 1000)
    time.sleep(0.01)
    return now


def test_a_search_finds_what_was_stored_before_the_clock_was_corrected(tmp_path):
    with started(tmp_path, days=-5) as machine:
        machine.send(3)
        during = now_ms()
        machine.send(4)
        machine.set_clock(0)
        machine.await_skew(True)
        machine.send(2)
        assert machine.search(during) == 3
        machine.group.stop()
        machine.group.start()
        assert machine.search(during) == 3


def test_a_search_believes_producers_if_no_broker_has_seen_the_clock_corrected(tmp_path):
    with started(tmp_path, days=-5) as machine:
        machine.send(3)
        time.sleep(6)
        during = now_ms()
        machine.send(4)
        # From a producer on the broker's machine.
        fields = remoting.send_fields(TOPIC, "", bornTimestamp=now_ms() - 5 * DAY_MS)
        remoting.ask(machine.address, remoting.SEND_MESSAGE, fields, body=b"paid")
        assert machine.search(during) == 3
        machine.group.stop()
        machine.set_clock(0)
        machine.group.start()
        after = now_ms()
        machine.send(2)
        assert (machine.search(during), machine.search(after)) == (3, 8)


def test_a_jump_of_the_clock_has_no_transaction_checked_early(tmp_path):
    with started(tmp_path, days=0, transactionCheckInterval=200, transactionTimeOut=4000) as machine:
        remoting.create_topic(machine.address, crowd.TOPIC, 4)
        machine.set_clock(1)
        machine.await_skew(True)
        with remoting.Connection(machine.address, TIMEOUT) as producer:
            crowd.succeed(producer, remoting.HEART_BEAT, {}, crowd.heartbeat("p", [], [], ["running"]))
            begin = time.monotonic()
            crowd.store_halves(producer, ["running"])
            assert producer.read()[0]["extFields"]["tranStateTableOffset"] == "0"
            assert time.monotonic() - begin >= 4


def test_a_key_that_was_stamped_ahead_drops_nothing_after_its_window(tmp_path):
    with started(tmp_path, days=1) as machine:
        remoting.create_topic(machine.address, "keyed", 1, attributes="+dedup.window=1")
        for _ in range(2):
            fields = remoting.send_fields("keyed", "DEDUP_KEY\1k\2")
            remoting.ask(machine.address, remoting.SEND_MESSAGE, fields, body=b"paid")
            machine.set_clock(0)
            time.sleep(2.5)
        assert remoting.queue_bounds(machine.address, "keyed", 0)[1] == 2


def test_an_export_by_time_reads_past_messages_of_another_time(tmp_path):
    with started(tmp_path, days=0) as machine:
        for days in (5, 0):
            machine.send(2)
            machine.set_clock(days)
            machine.await_skew(days != 0)
        machine.send(2)
        machine.group.stop()
        tomorrow = now_ms() + DAY_MS
        assert machine.export("--to", tomorrow) == [0, 1, 4, 5]
        assert machine.export("--from", tomorrow) == [2, 3]
