#!/usr/bin/env python3
"""drain.py: drains a broker name and cancels that again.

Name servers must show its topics as not writable, new messages must be refused, also by the next leader, and it must
count as drained when consumers have finished.
"""

import json
import subprocess

import cluster as e2e
import remoting

TOPIC = "drained"
GROUP = "billing"
MESSAGES = 20

# Timeout for the leader to check its consumers, and for name servers to learn of a change. Unit: seconds.
SOON = 30

# Timeout for the leader to report that everything is consumed: a new leader first waits for consumers' heartbeats.
# Unit: seconds.
FINISHED = 75

# Permission bits of a topic.
READ, WRITE = 4, 2

NO_PERMISSION = 16


def run(checks):
    with e2e.running_cluster() as cluster:
        leader = cluster.nodes()[cluster.await_leader()]
        remoting.create_topic(leader["address"], TOPIC, 1)
        remoting.create_group(leader["address"], GROUP)
        client = remoting.Client([leader["address"]])
        for number in range(MESSAGES):
            client.send(TOPIC, 0, f"{number:032X}")
        remoting.commit_offset(leader["address"], GROUP, TOPIC, 0, 0)
        checks.check(permission(cluster) == READ | WRITE, "a topic is writable before")

        admin(cluster, "drain", "--notice", "1s")
        e2e.await_that("name servers to send producers elsewhere", SOON, lambda: permission(cluster) == READ)
        e2e.await_that("new messages to be refused", SOON, lambda: refused(cluster))
        e2e.await_that("the leader to name who is behind", SOON, lambda: GROUP in status(cluster))

        old = cluster.await_leader()
        cluster.kill(old)
        cluster.await_leader(besides=(old,))
        answers = []
        e2e.await_that("the next leader to refuse them", e2e.LEADER_TIMEOUT, lambda: refused(cluster, answers))
        checks.check(remoting.SUCCESS not in answers, "the next leader has taken none", answers)
        cluster.restart(old)
        cluster.await_caught_up(old)

        checks.check(", drained" not in status(cluster), "a consumer that is behind is waited for", status(cluster))
        address = cluster.nodes()[cluster.await_leader()]["address"]
        _, end = remoting.queue_bounds(address, TOPIC, 0)
        remoting.commit_offset(address, GROUP, TOPIC, 0, end)
        e2e.await_that("it to be drained", FINISHED, lambda: ", drained" in status(cluster))

        admin(cluster, "drain", "--cancel")
        e2e.await_that("messages to be taken again", SOON, lambda: send(cluster) == remoting.SUCCESS)
        e2e.await_that("name servers to know it", SOON, lambda: permission(cluster) == READ | WRITE)
        checks.check("drain" not in status(cluster), "nothing of it is left", status(cluster))


def permission(cluster):
    """Returns the permission of the topic at the name server, or None while it does not know the topic."""
    try:
        _, body = remoting.ask(cluster.name_server(), remoting.GET_ROUTE, {"topic": TOPIC, "acceptStandardJsonOnly": "true"})
    except (OSError, remoting.Failed, ValueError):
        return None
    queues = json.loads(body)["queueDatas"]
    return queues[0]["perm"] if queues else None


def send(cluster):
    """Sends a message to the leader; returns the code of the answer, or None without one."""
    leader = cluster.leader()
    if leader is None:
        return None
    try:
        return remoting.Client([cluster.nodes()[leader]["address"]]).try_send(TOPIC, 0, "F" * 32)["code"]
    except (OSError, remoting.Failed, ValueError):
        return None


def refused(cluster, answers=None):
    """Returns whether the leader refuses new messages; adds its answer to `answers`."""
    answer = send(cluster)
    if answers is not None:
        answers.append(answer)
    return answer == NO_PERMISSION


def admin(cluster, *arguments):
    """Runs `raftmq admin` at the leader."""
    raftmq("admin", *arguments, "--address", cluster.nodes()[cluster.await_leader()]["httpAddress"])


def status(cluster):
    """Returns the line of `raftmq status` about the leader."""
    return raftmq("status", "--address", cluster.nodes()[cluster.await_leader()]["httpAddress"])


def raftmq(*arguments):
    """Runs the program and returns its output."""
    done = subprocess.run([e2e.binary(), *arguments], capture_output=True, text=True, timeout=60, check=False)
    if done.returncode != 0:
        raise e2e.Broken(f"raftmq {' '.join(arguments)}: {done.stdout}{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    e2e.main(run)
