#!/usr/bin/env python3
"""monitoring.py [--shots FOLDER] [--names TOPICS GROUPS]: a real Prometheus scrapes a cluster.

First each alert must have a test that makes it fire and a section in the documents, and promtool runs these tests. Then
every query of the dashboards and every recording rule of the chart must have data under light traffic, and the metrics
of consumer groups must be correct, also after the leader was killed. The targets have no namespace, as outside of
Kubernetes. At the end it prints how many series and points each query of a dashboard has returned.

With --shots, traffic continues for some minutes, through another failover, and a picture of each dashboard is saved.
With --names it only prints the size of /metrics and the cost of a scrape with that many topics and groups.
"""

import os
import pathlib
import re
import subprocess
import sys
import time

import cluster as e2e
import dashboards
import prometheus as monitoring
import remoting

TESTS = e2e.REPOSITORY / "tests/monitoring/alerts.yaml"
DOCUMENTS = e2e.REPOSITORY / "broker/docs"

# Labels that targets must have according to the documents.
CLUSTER, BROKER = "tested", "a"
TOPIC, GROUP = "orders", "billing"
STORED, CONSUMED = 10, 4
# Timeout for data: rates need two scrapes. Unit: seconds.
DATA_TIMEOUT = 30
# Duration of the traffic in the pictures before and after a failover. Unit: seconds.
SHOWN = 90

SEND_BACK = 36
# Delay levels of a message that is sent back: straight to the dead-letter topic, or redelivered after a second.
DEAD, AGAIN = -1, 1

# Dashboards of brokers; the operator's needs Kubernetes.
OF_BROKERS = ("cluster", "broker", "topics")


def run(checks):
    if "--names" in sys.argv:
        measure(*map(int, sys.argv[sys.argv.index("--names") + 1 :][:2]))
        return
    check_files(checks)
    begin = time.time()
    with e2e.running_cluster() as cluster:
        leader = cluster.await_leader()
        with watching(cluster) as prometheus, e2e.loads(e2e.Load(cluster, "traffic", rate=50)):
            await_scraped(prometheus)
            use(cluster.nodes()[leader]["address"], prometheus)
            check_truth(checks, prometheus)
            check_queries(checks, prometheus)
            cluster.kill(leader)
            successor = cluster.await_leader(besides=[leader])
            check_failover(checks, prometheus, cluster, successor)
            if "--shots" in sys.argv:
                folder = pathlib.Path(sys.argv[sys.argv.index("--shots") + 1])
                keep_pictures(checks, prometheus, cluster, folder, leader)
            dashboards.print_counts(prometheus, OF_BROKERS, begin, time.time())


def check_files(checks):
    """Checks that rules, their tests, the documents and the dashboards match."""
    rules = "".join(monitoring.rules().values())
    alerts = set(re.findall(r"alert: (\w+)", rules))
    tests = TESTS.read_text()
    # A test that expects alerts lists them on the lines below.
    fired = set(re.findall(r"alertname: (\w+)\n +exp_alerts:\n", tests))
    checks.check(alerts == fired, "each alert has a test that makes it fire", alerts ^ fired)
    page, metrics = [(DOCUMENTS / name).read_text() for name in ("monitoring.md", "metrics.md")]
    sections = set(re.findall(r"^### (Raftmq\w+)$", page, re.MULTILINE))
    checks.check(alerts == sections, "each alert has a section in the documents", alerts ^ sections)
    links = re.findall(r"alert: (\w+)\n(?: {8,}.*\n)+? {10}runbook: broker/docs/monitoring.md#(\w+)\n", rules)
    linked = {alert for alert, heading in links if heading == alert.lower()}
    checks.check(alerts == linked, "each alert names its section as runbook", alerts ^ linked)
    command = [monitoring.tools() / "promtool", "test", "rules", TESTS.name]
    done = subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, check=False)
    checks.check(done.returncode == 0, "promtool test rules", done.stdout + done.stderr)
    known = set(re.findall(r"^\| `(\w+)` \|", metrics, re.MULTILINE))
    recorded = set(re.findall(r"record: ([\w:]+)", rules))
    queries = re.findall(r"(?:^ +expr:|^ {10}).*", rules, re.MULTILINE) + [query for _, query in dashboards.queries()]
    queries += [page, metrics]
    named = {name for query in queries for name in re.findall(r"\b(?:raftmq|process)_\w+|\w+:raftmq_\w+:\w+", query)}
    plain = {re.sub(r"_(bucket|sum|count)$", "", name) if name not in known else name for name in named}
    unknown = plain - known - recorded - {"raftmq_cluster", "raftmq_operator"}
    checks.check(not unknown, "rules, dashboards and documents name metrics that there are", unknown)


def watching(cluster):
    """Runs a Prometheus that scrapes a cluster every second."""
    addresses = [node["httpAddress"] for node in cluster.nodes().values()]
    labels = {"raftmq_cluster": CLUSTER, "broker": BROKER}
    scrape = {"job_name": "raftmq", "static_configs": [{"targets": addresses, "labels": labels}]}
    return monitoring.running(cluster.folder, [scrape], {"brokers.yaml": 1})


def await_scraped(prometheus):
    """Waits until Prometheus has reached all brokers."""
    e2e.await_that("Prometheus to reach all brokers", DATA_TIMEOUT, lambda: prometheus.value("count(up == 1)") == 3)


def use(address, prometheus):
    """Lets a group consume a part of a topic, give up one message and send back another."""
    remoting.create_topic(address, TOPIC, 2)
    remoting.create_group(address, GROUP)
    # An increase shows only in a series that Prometheus has scraped before.
    dead = f'broker_group:raftmq_group_dead_letters:max{{group="{GROUP}"}}'
    e2e.await_that("the group to be scraped", DATA_TIMEOUT, lambda: prometheus.value(dead) == 0)
    client = remoting.Client([address])
    for number in range(STORED):
        client.send(TOPIC, 0, f"{number:032X}")
    connection = remoting.Connection(address)
    fields = {"consumerGroup": GROUP, "topic": TOPIC, "queueId": 0, "queueOffset": 0, "maxMsgNums": 2, "sysFlag": 4}
    fields |= {"commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0}
    header, body = connection.call(remoting.PULL_MESSAGE, fields)
    if header["code"] != remoting.SUCCESS:
        raise e2e.Broken(f"pull: {header}")
    physical = int.from_bytes(body[28:36], "big")
    for level in (DEAD, AGAIN):
        fields = {"offset": physical, "group": GROUP, "delayLevel": level, "originTopic": TOPIC}
        remoting.ask(address, SEND_BACK, fields)
    connection.close()
    remoting.commit_offset(address, GROUP, TOPIC, 0, CONSUMED)


def check_truth(checks, prometheus):
    """Checks that the metrics of the group match what it did."""
    of_group = f'{{group="{GROUP}"}}'
    in_topic = f'{{group="{GROUP}", topic="{TOPIC}"}}'
    expected = {
        f"raftmq_group_lag_messages{in_topic}": STORED - CONSUMED,
        f"raftmq_group_dead_letters_total{of_group}": 1,
        f"raftmq_group_retries_total{of_group}": 1,
        f"raftmq_group_members{of_group}": 0,
        f'raftmq_topic_stored_messages_total{{topic="{TOPIC}"}}': STORED,
        f"raftmq_group_pulled_messages_total{in_topic}": 2,
        "sum(raftmq_raft_peer_answers)": 2,
        "sum(raftmq_raft_has_quorum)": 1,
    }

    def all_true():
        return {query: value for query, value in expected.items() if prometheus.value(query) != value}

    wrong = await_none(all_true)
    found = {query: prometheus.query(query) for query in wrong}
    checks.check(not wrong, "lag, dead letters, retries and traffic of a group are what it did", found)
    age = f"raftmq_group_lag_seconds{in_topic}"
    ages = [prometheus.value(age)]
    e2e.await_that("another scrape", DATA_TIMEOUT, lambda: prometheus.value(age) != ages[0])
    ages.append(prometheus.value(age))
    checks.check(0 < ages[0] < ages[1] < 2 * DATA_TIMEOUT, "a message that waits grows older", ages)


def await_none(wrong):
    """Waits until `wrong()` is empty; returns what is left at the timeout."""
    end = time.monotonic() + DATA_TIMEOUT
    while (left := wrong()) and time.monotonic() < end:
        time.sleep(0.2)
    return left


def check_queries(checks, prometheus):
    """Checks that panels and rules have data."""
    queries = [(name, query) for name, query in dashboards.queries() if name.split(":")[0] in OF_BROKERS]
    counts = {}

    def without_data():
        missing = []
        for name, query in queries:
            if not counts.get(query):
                counts[query] = len(prometheus.query(query))
            if not counts[query] and not any(part in query for part in dashboards.EMPTY):
                missing.append((name, query))
        return missing

    missing = await_none(without_data)
    checks.check(not missing, f"{len(queries)} queries of dashboards have data", missing)
    print("no series for", [query for query, count in counts.items() if not count])

    def rules_without_data():
        missing = []
        for group in prometheus.ask("rules")["groups"]:
            for rule in group["rules"]:
                is_empty = rule["type"] == "recording" and not prometheus.query(rule["name"])
                if rule["health"] != "ok" or is_empty and rule["name"] not in dashboards.EMPTY:
                    missing.append((rule["name"], rule.get("lastError")))
        return missing

    missing = await_none(rules_without_data)
    checks.check(not missing, "recording rules have data, and all rules are evaluated", missing)
    # An alert whose operands have no data could never fire.
    rules = [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]
    asked = " ".join(rule["query"] for rule in rules if rule["type"] == "alerting")
    names = set(re.findall(r"\b(?:\w+:)?raftmq_\w+(?::\w+)?", asked))
    names -= {"raftmq_cluster"}
    # These brokers have no certificates; alerts.py makes those alerts fire. test_archive_standby.py reads a standby's.
    # Nor do they have a backlog that fills a disk, whose metric backlogs.py reads.
    names = {name for name in names if not name.startswith(("raftmq_tls_", "raftmq_standby_", "raftmq_backlog_"))}
    missing = [name for name in names if not prometheus.query(name) and name not in dashboards.EMPTY]
    checks.check(not missing, f"the {len(names)} metrics that alerts look at have data", missing)


def check_failover(checks, prometheus, cluster, successor):
    """Checks that the dashboard shows the new leader and unchanged data about the group."""
    address = cluster.nodes()[successor]["httpAddress"]
    leads = 'raftmq_raft_role{role="LEADER"} == 1'

    def shown():
        leaders = [labels["instance"] for labels, _ in prometheus.query(leads)]
        lag = prometheus.value(f'group_topic:raftmq_group_lag_messages:sum{{group="{GROUP}", topic="{TOPIC}"}}')
        gone = prometheus.value("count(raftmq_raft_peer_answers == 0)")
        found = (leaders, lag, gone)
        return found if found != ([address], STORED - CONSUMED, 1) else None

    wrong = await_none(shown)
    checks.check(not wrong, "after a failover the new leader tells the same, and which member is gone", wrong)
    firing = prometheus.firing()
    checks.check(firing == {"RaftmqDeadLetters"}, "of the alerts only that for dead letters fires", firing)


def keep_pictures(checks, prometheus, cluster, folder, ended):
    """Saves pictures with a failover in the middle; `ended` is a broker that is not running."""
    cluster.restart(ended)
    cluster.await_caught_up(ended)
    begin = time.time()
    with e2e.loads(e2e.Consumer(cluster.addresses(), "traffic", "shipping")):
        time.sleep(SHOWN)
        cluster.kill(cluster.await_leader())
        time.sleep(SHOWN)
        errors = dashboards.keep_pictures(folder, prometheus, OF_BROKERS, begin, time.time())
    checks.check(not errors, "a picture of each dashboard", errors)


def measure(topics, groups):
    """Prints the cost of a scrape with that many names. Each group consumes four topics and lags in all queues."""
    queues, subscribed = 8, 4
    with e2e.running_cluster() as cluster:
        leader = cluster.nodes()[cluster.await_leader()]
        address, http = leader["address"], leader["httpAddress"]
        for number in range(topics):
            remoting.create_topic(address, f"topic-{number:05}", queues)
        client = remoting.Client([address])
        for number in range(topics):
            for queue_id in range(queues):
                client.send(f"topic-{number:05}", queue_id, f"{number * queues + queue_id:032X}")
        for number in range(groups):
            remoting.create_group(address, f"group-{number:05}")
        commits = []
        for number in range(groups * subscribed * queues):
            group, place = divmod(number, subscribed * queues)
            topic = (group * subscribed + place // queues) % topics
            fields = {"consumerGroup": f"group-{group:05}", "topic": f"topic-{topic:05}"}
            fields |= {"queueId": place % queues, "commitOffset": 0}
            commits.append(remoting.encode(remoting.UPDATE_CONSUMER_OFFSET, fields, flag=2))
        connection = remoting.Connection(address, 60)
        connection.socket.sendall(b"".join(commits))
        wanted = min(groups * subscribed, 2000)

        def all_there():
            text = e2e.http_get(http, "/metrics")
            return text and text.count(b"\nraftmq_group_lag_messages{") >= wanted

        e2e.await_that("all offsets", 60, all_there)
        connection.close()
        before, begin = cpu_seconds(leader["pid"]), time.monotonic()
        times = []
        for _ in range(20):
            start = time.monotonic()
            text = e2e.http_get(http, "/metrics")
            times.append(time.monotonic() - start)
        used = cpu_seconds(leader["pid"]) - before
        series = sum(1 for line in text.splitlines() if not line.startswith(b"#"))
        print(f"{topics} topics, {groups} groups: {series} series, {len(text) / 1e6:.2f} MB")
        print(f"a scrape takes {sorted(times)[10] * 1000:.0f} ms, the longest {max(times) * 1000:.0f} ms")
        print(f"processor time {used / 20 * 1000:.0f} ms a scrape, of {(time.monotonic() - begin) / 20 * 1000:.0f} ms")


def cpu_seconds(pid):
    """Returns the processor time of a process so far."""
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    e2e.main(run)
