"""Members of a release before 0.6.0 and of this one refuse each other, and the refusal says how to upgrade."""

import contextlib
import itertools
import re
import signal

import pytest

import archived
import cluster as e2e
import log_files
from delivery import SOON, Client
from promises.deployment import request
from support import rolls

pytestmark = pytest.mark.upgrade

REFUSAL = "runs a release before 0.6.0"
NUMBERS = itertools.count()


@pytest.fixture
def group():
    """Three brokers of release 0.5.0, with a topic."""
    with rolls.running(rolls.earlier_broker("RAFTMQ_REFUSED_BINARY")) as brokers:
        brokers.await_level(rolls.LEVEL_FLOOR)
        with Client(brokers) as client:
            client.topic("T")
        yield brokers


def send(group):
    """Returns the body of a new message that the leader has acknowledged."""
    body = f"message {next(NUMBERS)}".encode()
    with Client(group) as client:
        client.send("T", body)
    return body


def await_messages(group, sent):
    for name, node in group.all_nodes.items():
        group.await_caught_up(name)
        assert [message.body for message in archived.messages_at(node["address"], "T", 1)] == sent, name


def names_both_ways(text):
    told = [line for line in text.splitlines() if REFUSAL in line]
    return any(re.search("(?i)roll", line) and re.search("(?i)stop", line) for line in told)


def reason(group, name):
    with contextlib.suppress(OSError):
        response, text = request(group.all_nodes[name]["httpAddress"], "/readyz")
        assert response.status == 503, f"{name} is ready"
        return text
    return ""


def test_a_new_member_among_old_ones_says_why_it_waits_and_can_go_back(group):
    sent = [send(group)]
    name, _, leader = group.leader_last()
    group.await_all_equal()
    log, term = log_files.Log(group.all_nodes[name]["dataDir"]), group.status(leader)["term"]
    end = log.end()

    group.switch(name)
    e2e.await_that("the reason", SOON, lambda: names_both_ways(reason(group, name)))
    e2e.await_that("the log line", SOON, lambda: names_both_ways(group.log_of(name).read_text()))
    sent.append(send(group))
    assert names_both_ways(reason(group, name))
    assert (group.await_leader(), group.status(leader)["term"]) == (leader, term)
    assert (log.end(), group.levels()) == (end, {rolls.LEVEL_FLOOR})

    group.roll(name)
    assert group.are_old == set(group.all_nodes)
    await_messages(group, sent)
    assert group.levels() == {rolls.LEVEL_FLOOR}


def test_a_new_leader_leaves_an_old_member_out_until_that_is_upgraded(group):
    sent = [send(group)]
    group.await_all_equal()
    group.end(list(group.all_nodes), signal.SIGTERM)
    old, *new = group.all_nodes
    log = log_files.Log(group.all_nodes[old]["dataDir"])
    group.are_old, end = {old}, log.end()
    for name in group.all_nodes:
        group.restart(name)
    e2e.await_that("the new members", SOON, lambda: all((group.status(name) or {}).get("ready") for name in new))
    leader = group.await_leader()
    e2e.await_that("the log line", SOON, lambda: names_both_ways(group.log_of(leader).read_text()))
    sent.append(send(group))
    assert (log.end(), group.levels()) == (end, {rolls.LEVEL_FLOOR})

    group.roll(old)
    group.await_level(rolls.LEVEL_MAX)
    await_messages(group, sent)


def test_members_that_are_stopped_and_upgraded_together_go_on(group):
    sent = [send(group)]
    group.end(list(group.all_nodes), signal.SIGTERM)
    group.are_old = set()
    group.start()
    group.await_level(rolls.LEVEL_MAX)
    await_messages(group, [*sent, send(group)])
