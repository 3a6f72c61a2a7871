"""A real Prometheus watches a cluster `orders` in two namespaces through a failover.

Every panel about brokers must show what was sent, and no alert may be active without its cause. tests/kube/watched.py
does the same for the operator.
"""

import contextlib
import json
import shutil
import socket
import tempfile
import time

import pytest

import certificates
import cluster as e2e
import configured
import messaging
import prometheus as monitoring
import remoting
from grafana import reading
from grafana.reading import Between, Including, Without, about

pytestmark = pytest.mark.e2e

TOPIC, GROUP, RETRY = "Orders", "billing", "%RETRY%billing"
UPDATE_CONFIG, SEND_BACK = 25, 36
BODY = bytes(4000)
# The window of rates, and how long the certificate lasts. Unit: seconds.
WINDOW, VALID = 300, 8640
# A busy machine or its disk can cause these.
OF_THE_MACHINE = {"RaftmqManyElections", "RaftmqDiskFilling"}
SOME = Between(1e-9)


class BrokerName:
    """A Raft group, with the labels that the chart gives its pods."""

    def __init__(self, namespace, name, brokers):
        self.namespace, self.name, self.brokers = namespace, name, brokers
        self.legend = f"{namespace} orders {name}"
        self.address = brokers.nodes()[brokers.await_leader()]["address"]

    def pod(self, node):
        return f"orders-{self.name}-{node}"

    def targets(self):
        labels = {"namespace": self.namespace, "raftmq_cluster": "orders", "broker": self.name}
        nodes = self.brokers.nodes().items()
        return [{"targets": [node["httpAddress"]], "labels": labels | {"instance": self.pod(n)}} for n, node in nodes]

    def statuses(self):
        """Returns what the running brokers say about themselves, by their legends."""
        running = [node for node, facts in self.brokers.nodes().items() if facts["pid"]]
        return {
            f"{self.namespace} {self.pod(node)}": e2e.await_that(
                "a status", reading.TIMEOUT, lambda node=node: self.brokers.status(node)
            )
            for node in running
        }

    def leads(self):
        return {f"{self.legend}: {self.pod(self.brokers.await_leader())}": 1}

    def ask(self, code, fields=(), body=b""):
        return remoting.ask(self.address, code, fields, body, reading.TIMEOUT, credentials=self.brokers.credentials)

    def send(self, count, properties="", **fields):
        for _ in range(count):
            own = f"UNIQ_KEY\1{time.time_ns():032X}\2{properties}"
            self.ask(remoting.SEND_MESSAGE, remoting.send_fields(TOPIC, own, **fields), BODY)

    def consume(self, offsets):
        """Pulls and commits these messages; returns the physical offset of the last."""
        queue = {"consumerGroup": GROUP, "topic": TOPIC, "queueId": 0, "maxMsgNums": 1, "sysFlag": 4}
        queue |= {"commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0}
        bodies = [self.ask(remoting.PULL_MESSAGE, queue | {"queueOffset": offset})[1] for offset in offsets]
        self.commit(TOPIC, offsets[-1] + 1)
        return int.from_bytes(bodies[-1][28:36], "big")

    def commit(self, topic, offset):
        remoting.commit_offset(self.address, GROUP, topic, 0, offset, credentials=self.brokers.credentials)

    def send_back(self, count, physical, level):
        for _ in range(count):
            self.ask(SEND_BACK, {"offset": physical, "group": GROUP, "delayLevel": level, "originTopic": TOPIC})

    def prepare(self, timers, delayed, open_transactions):
        """Stores what waits, and one message that is consumed: the series of a topic begin with its traffic."""
        remoting.create_topic(self.address, TOPIC, 1, credentials=self.brokers.credentials)
        remoting.create_group(self.address, GROUP, credentials=self.brokers.credentials)
        self.send(timers, "TIMER_DELAY_SEC\x013600\2")
        self.send(delayed, "DELAY\x0118\2")
        self.send(open_transactions, "TRAN_MSG\1true\2PGROUP\1shop\2", sysFlag=4)
        self.send(1)
        self.consume([0])


class Platform:
    def __init__(self, stack, folder):
        self.stack, self.began = stack, time.time()
        (folder / "archive").mkdir()
        pair = certificates.Authority(folder).issue("broker", days=VALID / 86400)
        secured = configured.SECURED | {"tls.server.certPath": pair.cert, "tls.server.keyPath": pair.key}
        self.a = self.start("prod", "a", 3, {"archiveUrl": f"file://{folder}/archive", "archiveIntervalMillis": 500})
        self.b = self.start("prod", "b", 1, secured)
        self.staging = self.start("staging", "a", 3, {})
        self.names = [self.a, self.b, self.staging]
        self.a.prepare(timers=30, delayed=4, open_transactions=2)
        self.b.prepare(timers=20, delayed=3, open_transactions=1)
        self.staging.prepare(timers=5, delayed=1, open_transactions=0)
        self.grpc = stack.enter_context(messaging.Client(self.b.brokers.nodes()["n1"]["grpcAddress"], configured.ROOT))
        messaging.ok(self.grpc.producer(TOPIC))
        messaging.ok(self.grpc.route(TOPIC))

        targets = [target for name in self.names for target in name.targets()]
        # Another program, with the same metrics about its process.
        targets.append(self.b.targets()[0] | {"labels": {"namespace": "prod", "job": "other"}})
        only_process = {"source_labels": ["job", "__name__"], "regex": "other;raftmq_.*", "action": "drop"}
        scrape = {"job_name": "brokers", "static_configs": targets, "metric_relabel_configs": [only_process]}
        self.prometheus = stack.enter_context(monitoring.running(folder, [scrape], {"brokers.yaml": 1}))
        # Rates need samples from before the traffic, and enough of them to extrapolate little.
        scraped = "count(count_over_time(broker_group:raftmq_group_members:max[5m]) >= 5)"
        e2e.await_that("some scrapes", reading.TIMEOUT, lambda: self.prometheus.value(scraped) == 3)

    def start(self, namespace, name, count, settings):
        settings = {"commitLogPreallocateBytes": 1 << 20, "transactionTimeOut": 3_600_000, **settings}
        return BrokerName(namespace, name, self.stack.enter_context(configured.running_brokers(settings, count=count)))

    def work(self):
        """In prod the consumers stop halfway and fail. In staging one is connected, and leaves three messages."""
        self.sent_from = time.time()
        self.a.send(200)
        self.b.send(80)
        self.staging.send(30)
        self.sent_until = time.time()
        self.a.send_back(2, self.a.consume(range(1, 61)), level=-1)
        self.b.send_back(6, self.b.consume(range(1, 11)), level=1)
        self.staging.consume(range(1, 28))

        def are_retried():
            return remoting.queue_bounds(self.b.address, RETRY, 0, credentials=configured.ROOT)[1] == 6

        e2e.await_that("the retries", reading.TIMEOUT, are_retried)
        self.b.commit(RETRY, 6)
        consumer = {"groupName": GROUP, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING"}
        consumer["subscriptionDataSet"] = [{"topic": TOPIC, "subString": "*"}]
        heartbeat = json.dumps({"clientID": "app@1", "consumerDataSet": [consumer]}).encode()
        connection = self.stack.enter_context(remoting.Connection(self.staging.address))
        assert connection.call(remoting.HEART_BEAT, {}, heartbeat)[0]["code"] == remoting.SUCCESS

        for _ in range(7):
            with pytest.raises(remoting.Failed, match="answer 16"):
                remoting.create_group(self.b.address, GROUP, credentials=("root", "wrong"))
        for _ in range(2):
            with socket.create_connection(remoting.split(self.b.address)) as stranger:
                stranger.sendall(b"\x16\x03\x01\x00\x05hello")
                stranger.recv(1)
        for _ in range(40):
            messaging.ok(self.grpc.route(TOPIC))
        for _ in range(3):
            assert messaging.code(self.grpc.route("no such name")) == "ILLEGAL_TOPIC"
        self.b.ask(UPDATE_CONFIG, body=b"brokerPermission=4")

    def statuses(self):
        return {legend: status for name in self.names for legend, status in name.statuses().items()}

    def alerts(self, *states):
        """Returns the alerts in these states as (name, namespace, broker name or group)."""
        found = [alert["labels"] for alert in self.prometheus.alerts() if alert["state"] in states]
        return {(one["alertname"], one["namespace"], one.get("broker") or one["group"]) for one in found}

    def assert_alerts(self, *more):
        """An alert is pending from the moment of its cause. tests/e2e/alerts.py waits for each to fire."""
        expected = {("RaftmqDeadLetters", "prod", GROUP), ("RaftmqCertificateExpiring", "prod", "b"), *more}

        def active():
            return {alert for alert in self.alerts("pending", "firing") if alert[0] not in OF_THE_MACHINE}

        with contextlib.suppress(e2e.Broken):
            e2e.await_that("the alerts", reading.TIMEOUT, lambda: active() == expected)
        assert active() == expected
        rules = [rule for group in self.prometheus.ask("rules")["groups"] for rule in group["rules"]]
        assert [rule for rule in rules if rule["health"] != "ok"] == []

    def assert_shows(self, board, expected, **variables):
        found = reading.differences(self.prometheus, board, expected, **variables)
        assert not found, "\n".join(found)

    def age(self):
        """The age of the oldest unconsumed messages, as far as Prometheus can know it."""
        return Between((time.time() - self.sent_until) / 2, time.time() - self.sent_from + 1)

    def ages(self):
        ages = {f"{namespace} orders {GROUP} in {TOPIC}": self.age() for namespace in ("prod", "staging")}
        return ages | {f"prod orders {GROUP} in {RETRY}": 0}

    def validity(self):
        return Between(VALID - (time.time() - self.began) - 2, VALID)


@pytest.fixture
def platform(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Platform(stack, tmp_path)


def free_space():
    free = shutil.disk_usage(tempfile.gettempdir()).free
    return Between(0.9 * free, 1.1 * free)


def used(status):
    return Between(status["diskUsedPercent"] / 100 - 0.02, status["diskUsedPercent"] / 100 + 0.02)


def of_cluster(platform, failed_over):
    statuses, names = platform.statuses(), [name.legend for name in platform.names]
    version = next(iter(statuses.values()))["version"]
    problems = {f"{pod} {one['reason']}": 1 for pod, status in statuses.items() for one in status.get("problems", [])}
    firing = {f"{namespace} orders {alert}": 1 for alert, namespace, _ in platform.alerts("firing")}
    behind = {}
    for name in platform.names:
        ids = {status["nodeId"] for status in name.statuses().values()}
        for status in name.statuses().values():
            behind |= {f"{name.legend}: node {p['id']}": 0 if p["id"] in ids else SOME for p in status["peers"]}
    operations = ("upload", "list", "delete")
    return {
        "Leaders": platform.a.leads() | platform.b.leads() | platform.staging.leads(),
        "Members that do not answer": {"": 1},
        "Problems": problems or {"none": 0},
        "Alerts": firing | {"prod orders RaftmqDeadLetters": 1},
        "Longest consumer lag": {"": platform.age()},
        "Fullest disk": {"": used(next(iter(statuses.values())))},
        "Since the last failover": Including({"prod orders": Between(0, time.time() - failed_over + 1)}),
        "Since the last backup": {"prod orders archive": Between(0, 2)},
        "Versions": {f"prod orders {version}": 3, f"staging orders {version}": 3},
        "Certificates expire in": {"prod orders": platform.validity()},
        "Messages a second": {
            "prod orders a stored": about(200, WINDOW),
            "prod orders a consumed": about(60, WINDOW),
            "prod orders b stored": about(80, WINDOW),
            "prod orders b consumed": about(10, WINDOW),
            "staging orders a stored": about(30, WINDOW),
            "staging orders a consumed": about(27, WINDOW),
        },
        "Send latency": {f"{name} {share}": SOME for name in names for share in ("half", "99 %")},
        "Groups that are furthest behind": platform.ages(),
        "Leaders over time": {pod: int(status["role"] == "LEADER") for pod, status in statuses.items()},
        "Elections in 5 minutes": Including({"prod orders b timeout": 0, "prod orders a hand_over": 0}),
        "Free space": dict.fromkeys(statuses, free_space()),
        "Replication lag in entries": behind,
        "Refused requests a second": {},
        # A scrape without a user names none.
        "Refused sign-ins in 5 minutes": {"prod orders (others) wrong_secret": 7},
        "Refused by TLS in 5 minutes": {"prod orders handshake": about(2)},
        "gRPC: calls a second": Including({"prod orders QueryRoute": Between(0.99 * 40 / WINDOW, 1.4 * 43 / WINDOW)}),
        "gRPC: failed calls in 5 minutes": {"prod orders QueryRoute ILLEGAL_TOPIC": 3},
        "gRPC: clients": {"prod orders PRODUCER PYTHON": 1},
        "Archive: lag": dict.fromkeys(names, 0),
        "Archive: restorable window": dict.fromkeys(names, 0) | {"prod orders a": Between(1, WINDOW)},
        "Archive: uploaded a second": dict.fromkeys(names, 0) | {"prod orders a": SOME},
        "Archive: failures in 5 minutes": {f"{name} {operation}": 0 for name in names for operation in operations},
    }


def of_brokers(platform, dead):
    statuses = platform.statuses()
    # A window still has the samples of the dead broker.
    everyone = [*statuses, dead]
    counts_lines = "raftmq_log_lines_dropped_total" in dict(platform.b.brokers.metrics("n1"))
    written = {f"{name.namespace} {name.pod('n1')}": n for name, n in ((platform.b, 86), (platform.staging, 30))}
    memory = e2e.memory_bytes(platform.b.brokers.nodes()["n1"]["pid"])
    secured = "prod orders-b-n1"
    # A broker has this series from the first time that it happens.
    blocked = [
        f"{name.namespace} {name.pod(node)}"
        for name in platform.names
        for node, facts in name.brokers.nodes().items()
        if facts["pid"] and name.brokers.metric(node, "raftmq_raft_long_poll_seconds_count")
    ]
    return {
        "Role": {f"{pod} {status['role']}": 1 for pod, status in statuses.items()},
        "Version": {f"{pod} {status['version']}": 1 for pod, status in statuses.items()},
        "Ready": dict.fromkeys(statuses, 1) | {dead: 0},
        "Running for": dict.fromkeys(statuses, Between(0, time.time() - platform.began + 2)),
        "Disk used": {pod: used(status) for pod, status in statuses.items()},
        "Unrepaired damage": {"": 0},
        "Processor": dict.fromkeys(everyone, SOME),
        "Memory": dict.fromkeys(statuses, SOME) | {secured: Between(0.8 * memory, 1.2 * memory)},
        "Memory held by clients": Including({f"{pod} parked": 0 for pod in statuses}),
        "Write and sync of the log, 99 %": dict.fromkeys(everyone, SOME),
        "Bytes written to the log a second": dict.fromkeys(everyone, SOME)
        | {pod: Between(n * len(BODY) / WINDOW, 2 * n * len(BODY) / WINDOW) for pod, n in written.items()},
        "Free space": dict.fromkeys(statuses, free_space()),
        "Requests a second": Including(
            {"prod orders SEND_MESSAGE": about(280, WINDOW), "staging orders SEND_MESSAGE": about(30, WINDOW)}
        ),
        "Refusals a second": Including({"prod orders disk full": 0, "staging orders limit memory_budget": 0}),
        "Connections": Including({f"staging {platform.staging.pod(platform.staging.brokers.leader())} remoting": 1}),
        "Requests that wait for a leader": dict.fromkeys(statuses, 0),
        "Raft thread blocked for 1 ms or longer": Including(dict.fromkeys(blocked, Between(0))),
        "Entries not applied yet": dict.fromkeys(statuses, 0),
        "Certificates expire in": {f"{secured} tls.server.certPath": platform.validity()},
        "Files that cannot be reloaded": {f"{pod} accounts": 0 for pod in statuses}
        | {f"{secured} tls.server.certPath": 0, f"{secured} tls.server.keyPath": 0},
        "Dropped log lines in 5 minutes": dict.fromkeys(everyone, 0) if counts_lines else {},
    }


UNCONSUMED = {f"prod orders {GROUP} in {TOPIC}": 140 + 70, f"prod orders {GROUP} in {RETRY}": 0}
UNCONSUMED_IN_STAGING = {f"staging orders {GROUP} in {TOPIC}": 3}


def of_topics(platform):
    is_late = time.time() - platform.sent_until > 60
    on_their_way = {"in delay levels": (7, 1), "timer messages": (50, 5), "open transactions": (3, 0), "popped": (0, 0)}
    return {
        "Groups more than a minute behind": {"": 2 if is_late else 0},
        "Groups with messages but no consumer": {"": 1},
        "Dead letters in a day": {"": about(2)},
        "Retries in an hour": {"": about(6)},
        "Oldest unconsumed message": platform.ages(),
        "Unconsumed messages": UNCONSUMED | UNCONSUMED_IN_STAGING,
        "Stored a second": Including(
            {f"prod orders {TOPIC}": about(280, WINDOW), f"staging orders {TOPIC}": about(30, WINDOW)}
        ),
        "Consumed a second": {
            f"prod orders {GROUP} in {TOPIC}": about(70, WINDOW),
            f"staging orders {GROUP} in {TOPIC}": about(27, WINDOW),
        },
        "Bytes stored a second": Including(
            {
                f"prod orders {TOPIC}": about(280 * len(BODY), WINDOW),
                f"staging orders {TOPIC}": about(30 * len(BODY), WINDOW),
            }
        ),
        "Connected consumers": {f"prod orders {GROUP}": 0, f"staging orders {GROUP}": 1},
        "Dead letters and retries in 5 minutes": {
            f"prod orders {GROUP} given up": about(2),
            f"prod orders {GROUP} again": about(6),
            f"staging orders {GROUP} given up": 0,
            f"staging orders {GROUP} again": 0,
        },
        "Messages on their way": {
            f"{namespace} orders {kind}": count
            for kind, counts in on_their_way.items()
            for namespace, count in zip(("prod", "staging"), counts, strict=True)
        },
    }


def test_panels_and_alerts_tell_what_happened(platform):
    a, prometheus = platform.a, platform.prometheus
    platform.work()
    lag = {"Unconsumed messages": UNCONSUMED | UNCONSUMED_IN_STAGING}
    platform.assert_shows("topics", lambda: lag)
    platform.assert_shows("cluster", lambda: {"Members that do not answer": {"": 0}})
    platform.assert_alerts()

    # With a second member down, the time without a leader is sure to be scraped.
    steady = time.time()
    leader = a.brokers.await_leader()
    follower = next(node for node in a.brokers.nodes() if node != leader)
    a.brokers.kill(leader, follower)
    leaders = {"prod orders a: nobody": 0} | platform.b.leads() | platform.staging.leads()
    platform.assert_shows("cluster", lambda: {"Leaders": leaders, "Members that do not answer": {"": 2}})
    platform.assert_alerts(("RaftmqNoLeader", "prod", "a"))
    failed_over = time.time()
    a.brokers.restart(follower)
    platform.assert_alerts(("RaftmqMemberLost", "prod", "a"))

    boards = {
        "cluster": lambda: of_cluster(platform, failed_over),
        "broker": lambda: of_brokers(platform, f"prod {a.pod(leader)}"),
        "topics": lambda: of_topics(platform),
    }
    found = [line for board, lines in boards.items() for line in reading.differences(prometheus, board, lines)]
    assert not found, "\n".join(found)
    for board, expected in boards.items():
        assert list(expected()) == list(reading.panels(board)), "every panel needs an expectation"

    recorded = f'group_topic:raftmq_group_lag_messages:sum{{namespace="prod", topic="{TOPIC}"}}'
    ((_, samples),) = prometheus.series(recorded, steady, time.time(), 0.5)
    assert [value for _, value in samples] == [210] * (round((samples[-1][0] - steady) / 0.5) + 1), "the lag has a gap"

    for board in boards:
        nothing_of_prod = dict.fromkeys(reading.panels(board), Without("prod"))
        platform.assert_shows(board, nothing_of_prod.copy, namespace="staging")
    calm = {"Groups with messages but no consumer": {"": 0}, "Dead letters in a day": {"": 0}}
    platform.assert_shows("topics", lambda: calm, namespace="staging")
    platform.assert_shows("cluster", lambda: {"Members that do not answer": {"": 0}}, namespace="staging")

    platform.staging.brokers.kill(*platform.staging.brokers.nodes())
    platform.assert_shows("cluster", lambda: {"Members that do not answer": {"": 4}})
    platform.assert_alerts(("RaftmqMemberLost", "prod", "a"), ("RaftmqNoLeader", "staging", "a"))
