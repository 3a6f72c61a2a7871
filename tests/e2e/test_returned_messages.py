"""Retries and dead letters have one owner, and what a client writes into them gives it no rights."""

import itertools

import pytest

import cluster as e2e
import configured
import delivery
import remoting
from configured import ROOT
from delivery import SOON, Client, bodies, gather

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("returned_messages")]

UPDATE_CONFIG, DELETE_GROUP, DELETE_TOPIC = 25, 207, 215
BUSY = 2
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def brokers():
    with configured.running_brokers(configured.SECURED, count=1) as running:
        yield running


@pytest.fixture
def root(brokers):
    with Client(brokers) as connected:
        yield connected


@pytest.fixture
def name(root):
    """A topic and a group, which no other test uses."""
    name = f"case{next(NUMBERS)}"
    root.topic(name)
    root.group(name)
    root.await_route(name)
    return name


@pytest.fixture
def team(brokers, root, name):
    """A user who has rights to these alone."""
    rights = {f"Topic:{name}": "Pub,Sub", f"Group:{name}": "Sub"}
    credentials = remoting.create_user(root.node["address"], name, "password", rights, credentials=ROOT)
    with Client(brokers, credentials) as user:
        yield user


def let_one_expire(root, name):
    root.send(name, b"invoice")
    assert bodies(root.pop(name, name, invisible_ms=200, initMode=0)) == [b"invoice"]

    def has_retry():
        return any(topic != name and row["brokerOffset"] for (topic, _), row in root.progress(name).items())

    e2e.await_that("the retry", SOON, has_retry)


@pytest.mark.parametrize("neighbour_comes", ["before", "after"])
def test_deleting_a_group_leaves_the_retries_of_one_with_a_similar_name(root, name, neighbour_comes):
    neighbour = f"{name}_{name}"
    if neighbour_comes == "before":
        root.group(neighbour)
    let_one_expire(root, name)
    root.group(neighbour)
    root.ok(DELETE_GROUP, {"groupName": neighbour, "cleanOffset": "true"})
    header, _ = root.call(DELETE_TOPIC, {"topic": f"%RETRY%{neighbour}"})
    assert (header["code"] == remoting.SUCCESS) == (neighbour_comes == "before"), header
    assert bodies(gather(1, lambda: root.pop(name, name))) == [b"invoice"]


def test_groups_that_share_a_retry_topic_get_only_their_own_messages(root, name):
    neighbour = f"{name}_{name}"
    let_one_expire(root, name)
    root.group(neighbour)
    root.send(f"%RETRY%{neighbour}", b"the neighbour's", reconsumeTimes=1)
    assert bodies(root.pull(neighbour, f"%RETRY%{neighbour}")) == [b"the neighbour's"]
    assert bodies(root.pull("TOOLS_CONSUMER", f"%RETRY%{neighbour}")) == [b"invoice", b"the neighbour's"]
    assert bodies(root.pop(name, name)) == [b"invoice"]


def resend(brokers, root, name, *options):
    """Resends the group's only dead letter as an administrator."""
    dead = f"%DLQ%{name}"
    (letter,) = gather(1, lambda: root.pull(name, dead))
    e2e.await_that("the route", SOON, lambda: remoting.master(brokers.name_server(), dead, credentials=ROOT))
    return delivery.command(brokers, "message", "resend", dead, letter.properties["UNIQ_KEY"], *options)


@pytest.mark.parametrize("claim", ["RETRY_TOPIC", "DLQ_ORIGIN_TOPIC"])
def test_a_dead_letter_goes_back_to_where_it_was_sent_whatever_it_claims(brokers, root, name, team, claim):
    root.topic(f"{name}pay")
    team.send(name, b"forged", properties={claim: f"{name}pay"})
    team.send_back(name, team.pull(name, name)[0], delay_level=-1)
    assert resend(brokers, root, name).returncode == 0
    assert bodies(root.pull(name, name)) == [b"forged"] * 2
    assert root.pull(name, f"{name}pay") == []


def test_a_dead_letter_of_unverified_origin_is_not_resent_there(brokers, root, name, team):
    root.topic(f"{name}pay")
    team.send(f"%RETRY%{name}", b"forged", properties={"RETRY_TOPIC": f"{name}pay"}, reconsumeTimes=99)
    refused = resend(brokers, root, name)
    assert refused.returncode != 0
    assert f"may not send to {name}pay" in refused.stderr
    assert root.pull(name, f"{name}pay") == []


def test_new_messages_for_a_retry_topic_count_against_the_quota(root, name, team):
    root.ok(UPDATE_CONFIG, {}, f"quotaSendBytesPerUser={name}=1000".encode())
    codes = [team.try_send(f"%RETRY%{name}", bytes(100_000))["code"] for _ in range(2)]
    assert codes == [remoting.SUCCESS, BUSY]
