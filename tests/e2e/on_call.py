#!/usr/bin/env python3
"""on_call.py [--shots DIR] [FAILURE...]: `raftmq health`, the console and the alerts name the same cause.

Runs two secured broker names of three brokers each, from `raftmq init`, with a real Prometheus whose rules are forty
times faster, and Chromium. After each failure, all three must be green again. Needs root, to mount the disks.
"""

import argparse
import contextlib
import pathlib
import signal
import subprocess

import browser
import cluster as e2e
import disks
import prometheus as monitoring
import secured

FASTER = 40
NETWORK, FIRST, SECOND = "127.0.85", (1, 2, 3), (4, 5, 6)
SETTINGS = {"healthLagSeconds": 600 // FASTER, "mappedFileSizeCommitLog": 8 << 20}
# Unit: seconds.
PATIENCE = 150
SHOWN = """[document.querySelector('h1').textContent, document.getElementById('health').textContent,
  [...document.querySelectorAll('.problems b')].map((reason) => reason.textContent)]"""


@contextlib.contextmanager
def dead_broker(cluster):
    follower = cluster.machines_of("broker-b")[1]
    cluster.kill(follower)
    yield "MemberLost", "degraded"
    cluster.start(follower)


@contextlib.contextmanager
def lost_quorum(cluster):
    followers = cluster.machines_of("broker-b")[1:]
    cluster.signal(signal.SIGSTOP, *followers)
    yield "NoQuorum", "critical"
    cluster.signal(signal.SIGCONT, *followers)


@contextlib.contextmanager
def lost_leader_and_follower(cluster):
    two = cluster.machines_of("broker-b")[:2]
    cluster.kill(*two)
    yield "NoLeader", "critical"
    cluster.start(*two)


@contextlib.contextmanager
def dead_name(cluster):
    cluster.kill(*SECOND)
    yield "BrokerNameDown", "critical"
    cluster.start(*SECOND)


@contextlib.contextmanager
def full_disk(cluster):
    disk = cluster.data(cluster.machines_of("broker-b")[1])
    disks.fill(disk)
    yield "DiskFull", "degraded"
    (disk / disks.FILLER).unlink()


@contextlib.contextmanager
def stuck_consumer(cluster):
    cluster.run("produce Orders --body waits --broker broker-b")
    yield "ConsumerLagGrowing", "degraded"
    cluster.run("consume Orders --group billing")


@contextlib.contextmanager
def dead_letters(cluster):
    cluster.run("produce Orders --body poison --broker broker-b")
    cluster.run("consume Orders --group billing --dead-letter")
    yield "DeadLetters", "degraded"
    cluster.run("group redrive billing --yes")
    cluster.run("group reset billing %RETRY%billing --to latest --yes")


@contextlib.contextmanager
def unread_messages_deleted_before_a_failover(cluster):
    cluster.run("group create stopped")
    cluster.run("group reset stopped Orders --to latest --yes")
    cluster.run("produce Orders --body unread --count 7 --broker broker-b")
    cluster.run("consume Orders --group billing")
    cluster.run("topic purge Orders --yes")
    e2e.await_that("the loss to be told", PATIENCE, lambda: "lost 7 unread" in cluster.command("health").stdout)
    leader = cluster.machines_of("broker-b")[0]
    cluster.kill(leader)
    cluster.start(leader)
    yield "MessagesLost", "degraded"
    cluster.run("group delete stopped --yes")


@contextlib.contextmanager
def damaged_certificate(cluster):
    path = cluster.files[SECOND[0]].with_name("server.crt")
    good = path.read_text()
    path.write_text("damaged")
    yield "CertificateReloadFailing", "degraded"
    path.write_text(good)


@contextlib.contextmanager
def other_settings(cluster):
    cluster.run(f"cluster config {cluster.host(SECOND[0])}:10911 --set fileReservedTime=1")
    yield "SettingsDiffer", "degraded"
    cluster.run("cluster config '*' --set fileReservedTime=72")


@contextlib.contextmanager
def missing_route(cluster):
    listed = cluster.environment["RAFTMQ_NAMESRV"]
    cluster.run(f"cluster config broker-b --set namesrvAddr={listed.split(';')[0]}")
    yield "RouteMissing", "degraded"
    cluster.run(f"cluster config '*' --set 'namesrvAddr={listed}'")


@contextlib.contextmanager
def refusing_quota(cluster):
    cluster.run("topic create Limited -q 1")
    cluster.run("cluster quota quotaSendMessagesPerTopic=1")
    load = [e2e.binary(), *f"bench produce --topic Limited --connections 1 --rate 20 --seconds {PATIENCE}".split()]
    load += ["-n", cluster.environment["RAFTMQ_NAMESRV"]]
    with subprocess.Popen(load, env=cluster.environment, stdout=subprocess.DEVNULL) as producer:
        try:
            yield "QuotaRefusing", "degraded"
        finally:
            producer.kill()
    cluster.run("cluster quota quotaSendMessagesPerTopic=1000")


@contextlib.contextmanager
def lost_machine(cluster):
    cluster.kill(SECOND[1])
    yield "MemberLost", "degraded"
    (replace,) = cluster.init("--replace n1 --broker-name broker-b", SECOND[1])
    cluster.start(SECOND[1])
    cluster.run(replace)


FAILURES = [
    dead_broker,
    lost_quorum,
    lost_leader_and_follower,
    dead_name,
    full_disk,
    stuck_consumer,
    dead_letters,
    unread_messages_deleted_before_a_failover,
    damaged_certificate,
    other_settings,
    missing_route,
    refusing_quota,
    lost_machine,
]


class Watch:
    """The three places that a person on call looks at."""

    def __init__(self, checks, cluster, prometheus, page):
        self.checks, self.cluster, self.prometheus, self.page = checks, cluster, prometheus, page

    def told(self):
        """Returns the verdicts of `health`, the page and its header, and the causes of those two and the alerts."""
        view, (title, badge, reasons) = self.cluster.health(), self.page.run(SHOWN)
        alerts = {name.removeprefix("Raftmq") for name in self.prometheus.firing()}
        causes = [{problem["reason"] for problem in view["problems"]}, set(reasons), alerts]
        return {view["verdict"], title.split()[-1], badge}, causes

    def expect(self, what, is_right):
        with contextlib.suppress(e2e.Broken):
            e2e.await_that(what, PATIENCE, lambda: is_right(*self.told()))
            return self.checks.check(True, what)
        return self.checks.check(False, what, self.told())

    def walk_through(self, failure, shots):
        name = failure.__name__.replace("_", " ")
        with failure(self.cluster) as (reason, verdict):
            self.expect(
                f"{name}: {verdict}, and all name {reason}",
                lambda verdicts, causes: (
                    verdicts == {verdict} and causes[0] == causes[1] and reason in set.intersection(*causes)
                ),
            )
            code = self.cluster.command("health").returncode
            self.checks.check(code == ["healthy", "degraded", "critical"].index(verdict), f"{name}: exit code {code}")
            self.picture(shots, failure.__name__)
        self.expect(
            f"{name}: green again",
            lambda verdicts, causes: verdicts == {"healthy"} and not causes[1] and reason not in causes[2],
        )

    def picture(self, folder, name):
        for width in (390, 1440) if folder else ():
            self.page.look(width, 900, "light")
            self.page.screenshot(folder / f"{name}-{width}.png")


def scrape(cluster):
    def of(name, machines):
        targets = [f"{cluster.host(machine)}:{secured.HTTP_PORT}" for machine in machines]
        return {"targets": targets, "labels": {"raftmq_cluster": "tested", "broker": name}}

    authority = {"ca_file": str(cluster.folder / "cluster/tls/ca.crt")}
    names = [of("broker-a", FIRST), of("broker-b", SECOND)]
    user = {"username": "admin", "password": cluster.environment["RAFTMQ_SECRET_KEY"]}
    return {
        "job_name": "raftmq",
        "scheme": "https",
        "tls_config": authority,
        "basic_auth": user,
        "static_configs": names,
    }


def sign_in(page, cluster):
    page.call("Security.setIgnoreCertificateErrors", ignore=True)
    page.open(f"https://{cluster.host(FIRST[0])}:{secured.HTTP_PORT}/")
    page.do(f"User `admin`, Password `{cluster.environment['RAFTMQ_SECRET_KEY']}` › **Sign in**")


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shots", type=pathlib.Path)
    parser.add_argument("failures", nargs="*", metavar="FAILURE")
    given = parser.parse_args()
    with secured.cluster(NETWORK, **SETTINGS) as cluster, contextlib.ExitStack() as stack:
        cluster.init("", *FIRST)
        cluster.init("--add --broker-name broker-b", *SECOND)
        stack.enter_context(disks.small_disks([cluster.data(machine) for machine in SECOND], 256, "tmpfs"))
        cluster.start(*FIRST)
        cluster.await_healthy(len(FIRST))
        cluster.start(*SECOND)
        cluster.await_healthy(len(FIRST + SECOND))
        cluster.run("topic create Orders -q 1")
        cluster.run("group create billing")
        cluster.run("group reset billing Orders --to latest --yes")
        rules = {"brokers.yaml": FASTER}
        prometheus = stack.enter_context(monitoring.running(cluster.folder, [scrape(cluster)], rules))
        watch = Watch(checks, cluster, prometheus, stack.enter_context(browser.running_browser()))
        sign_in(watch.page, cluster)
        watch.picture(given.shots, "healthy")
        for failure in FAILURES:
            if not given.failures or failure.__name__ in given.failures:
                watch.walk_through(failure, given.shots)


if __name__ == "__main__":
    e2e.main(run)
