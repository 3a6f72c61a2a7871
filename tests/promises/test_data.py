"""The data folders that a release wrote open whole, and what waited in them goes on."""

import contextlib
import json

import pytest

import cluster as e2e
import remoting
from promises import RECORDED, releases
from promises.contents import contents, restored, table
from promises.deployment import BROKERS, GROUPS, JUST_AFTER, NEXT_DAY
from promises.workload import COMMIT, HOUR_MS, RUNS, Client, Code

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("promises"), pytest.mark.parametrize("release", releases())]


@pytest.fixture
def deployment(release, tmp_path):
    return restored(RECORDED / release, e2e.binary(), tmp_path)


@pytest.fixture
def clients(deployment):
    return [Client(deployment, group, run) for group in GROUPS for run in RUNS]


def test_no_file_is_taken_for_damaged(deployment):
    # A running broker would hide this by rebuilding an index, or by using an older checkpoint.
    for broker in BROKERS:
        report = deployment.run(f"log verify data/{broker.name}")
        assert report.count(", whole") >= 3, report


def test_every_replica_serves_what_the_release_served(release, deployment):
    recorded = set((RECORDED / release / "contents.txt").read_text().splitlines())
    with deployment.running(JUST_AFTER):
        assert sorted(recorded - contents(deployment)) == []
        for broker in BROKERS:
            names = [*table(broker, remoting.GET_ALL_TOPICS), *table(broker, Code.GROUPS)]
            assert [name for name in names if name.endswith("_deleted")] == []


def test_locks_and_popped_messages_are_still_held(deployment, clients):
    with deployment.running(JUST_AFTER):
        for client in clients:
            granted = json.loads(client.lock(Code.LOCK, "other", [0, 1]))["lockOKMQSet"]
            assert [queue["queueId"] for queue in granted] == [1]
            assert client.bodies(f"%RETRY%{client.name}_{client.name}") == ["pop retried"]
            with pytest.raises(remoting.Failed, match="answer 210 "):
                client.pop(2, HOUR_MS, order="true")


def test_only_undecided_transactions_can_be_committed(deployment, clients):
    exported = [
        half
        for broker in ("n0", "master")
        for half in deployment.lines(f"log export data/{broker} --topic RMQ_SYS_TRANS_HALF_TOPIC")
    ]
    with deployment.running(JUST_AFTER):
        for client in clients:
            before = client.bodies()
            halves = [half for half in exported if half["properties"]["PGROUP"] == client.name]
            assert len(halves) == 4
            for half in halves:
                with contextlib.suppress(remoting.Failed):
                    client.end_transaction(half["queueOffset"], half["commitLogOffset"], COMMIT)
            assert client.bodies() == sorted([*before, "transaction given up", "transaction open"])


def test_waiting_messages_are_delivered_once_when_they_are_due(deployment, clients):
    def delivered(client):
        timed = [body for body in client.bodies() if body.startswith(("delay", "timer"))]
        return timed + client.bodies(f"%RETRY%{client.name}") + client.bodies(f"%RETRY%{client.name}_{client.name}")

    expected = ["delay delivered", "delay waiting", "timer delivered", "timer waiting"]
    expected += ["retry delivered", "retry waiting", "pop invisible", "pop retried"]
    with deployment.running(NEXT_DAY):
        e2e.await_that(
            "due messages", e2e.CATCH_UP_TIMEOUT, lambda: all(set(expected) <= set(delivered(one)) for one in clients)
        )
        for client in clients:
            assert delivered(client) == expected
            assert b"pop ordered" in client.pop(2, HOUR_MS, order="true")[1]
