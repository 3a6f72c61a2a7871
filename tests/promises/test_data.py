"""The data folders that a release wrote open whole, and what waited in them goes on."""

import contextlib
import json

import pytest

import cluster as e2e
import messaging
import remoting
from delivery import decode
from promises import RECORDED, releases
from promises.contents import contents, restored, table
from promises.corrections import promised
from promises.deployment import AUDITED, BROKERS, ENCRYPTED, GROUPS, INNER_USER, JUST_AFTER, NEXT_DAY, request
from promises.workload import (
    COMMIT,
    HELD_OFFSET,
    HOUR_MS,
    LOSSES,
    MOVED_END,
    MOVES,
    PULL_NOT_FOUND,
    PULL_OFFSET_MOVED,
    RUNS,
    Client,
    Code,
    send_once,
)

pytestmark = [pytest.mark.e2e, pytest.mark.basic, pytest.mark.xdist_group("promises")]
every_release = pytest.mark.parametrize("release", releases())
since_level_6 = pytest.mark.parametrize("release", releases(since="0.2.0"))
since_level_14 = pytest.mark.parametrize("release", releases(since="0.3.0"))
since_level_17 = pytest.mark.parametrize("release", releases(since="0.4.0"))
since_level_18 = pytest.mark.parametrize("release", releases(since="0.5.0"))
since_level_21 = pytest.mark.parametrize("release", releases(since="0.6.0"))


@pytest.fixture
def deployment(release, tmp_path):
    return restored(RECORDED / release, e2e.binary(), tmp_path)


@pytest.fixture
def clients(deployment):
    return [Client(deployment, group, run) for group in GROUPS for run in RUNS]


@every_release
def test_no_file_is_taken_for_damaged(deployment):
    # A running broker would hide this by rebuilding an index, or by using an older checkpoint.
    for broker in BROKERS:
        report = deployment.run(f"log verify data/{broker.name}")
        assert report.count(", whole") >= 3, report


@every_release
def test_every_replica_serves_what_the_release_served(release, deployment):
    recorded = promised(release, "contents", "start")
    with deployment.running(JUST_AFTER):
        assert sorted(recorded - contents(deployment)) == []
        for broker in BROKERS:
            names = [*table(broker, remoting.GET_ALL_TOPICS), *table(broker, Code.GROUPS)]
            assert [name for name in names if name.endswith("_deleted")] == []


@every_release
def test_locks_and_popped_messages_are_still_held(deployment, clients):
    with deployment.running(JUST_AFTER):
        for client in clients:
            granted = json.loads(client.lock(Code.LOCK, "other", [0, 1]))["lockOKMQSet"]
            assert [queue["queueId"] for queue in granted] == [1]
            assert client.bodies(f"%RETRY%{client.name}_{client.name}") == ["pop retried"]
            _, popped = client.pop(2, HOUR_MS, order="true")
            assert (b"pop retried" in popped, b"pop ordered" in popped) == (True, False)


@every_release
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


@every_release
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


@since_level_6
def test_secrets_and_policies_hold_at_every_replica(deployment, clients):
    def is_allowed(broker, user, secret, code, fields):
        with remoting.Connection(broker.address, e2e.LEADER_TIMEOUT, credentials=(user, secret)) as connection:
            header, _ = connection.call(code, fields, b"body")
        assert header["code"] in (remoting.SUCCESS, remoting.NO_PERMISSION), header
        return header["code"] == remoting.SUCCESS

    cases = [
        ("user", "secret-of-user", True),
        ("user", "old-secret", True),
        ("user", "secret-of-super", False),
        ("super", "secret-of-super", True),
        ("disabled", "secret-of-disabled", False),
        ("deleted", "secret-of-deleted", False),
    ]
    with deployment.running(JUST_AFTER, f"{ENCRYPTED} {AUDITED}"):
        for broker in BROKERS:
            remoting.ask(broker.address, Code.UPDATE_CONFIG, body=b"authAuditOnly=false", credentials=INNER_USER)
        for client in clients:
            for broker in deployment.members(client.group):
                for kind, secret, expected in cases:
                    asked = (remoting.GET_MAX_OFFSET, {"topic": client.name, "queueId": 0})
                    assert is_allowed(broker, f"{client.name}_{kind}", secret, *asked) == expected, (broker, kind)
            user = (deployment.leading(client.group), f"{client.name}_user", "secret-of-user", remoting.SEND_MESSAGE)
            assert is_allowed(*user, remoting.send_fields(client.name, ""))
            assert not is_allowed(*user, remoting.send_fields(client.lite, ""))


@since_level_6
def test_subscribers_of_lite_topics_go_on_where_they_were(deployment, clients):
    expected = {"first": [(b"kept invisible", 2), (b"kept waiting", 1)], "second": [(b"taken waiting", 1)]}
    with deployment.running(NEXT_DAY):
        for client in clients:
            for name, deliveries in expected.items():
                with client.subscriber(name) as subscriber:
                    received = list(messaging.ok(subscriber.receive(client.lite, client.lite)).messages)
                    # From feature level 18 on, a message that has failed comes alone.
                    if len(received) < len(deliveries):
                        messaging.ok(subscriber.ack(client.lite, *received))
                        received += messaging.ok(subscriber.receive(client.lite, client.lite)).messages
                assert [(one.body, one.system_properties.delivery_attempt) for one in received] == deliveries


@since_level_6
def test_the_master_adopts_the_offsets_that_its_slave_held(deployment):
    master, slave = deployment.members("pair")
    file = deployment.folder / "data" / slave.name / "held-offsets"
    assert file.exists()
    with deployment.running(JUST_AFTER):
        e2e.await_that("the hand-over", e2e.CATCH_UP_TIMEOUT, lambda: not file.exists())
        for name in (Client(deployment, "pair", run).held for run in RUNS):
            assert remoting.committed_offset(master.address, name, name, 0) == HELD_OFFSET


@since_level_14
def test_a_repeat_of_a_deduplication_key_is_not_stored(deployment, clients):
    with deployment.running(JUST_AFTER):
        for client in clients:
            assert send_once(client) == 1
            assert client.bodies(f"{client.name}_once") == ["before the key", "once"]


@since_level_14
def test_a_redrive_leaves_out_what_was_redriven(deployment, clients):
    with deployment.running(JUST_AFTER):
        for client in clients:
            group = f"{client.name}_redriven"
            deployment.run(f"group redrive {group} --yes")
            assert client.bodies(f"%RETRY%{group}") == ["not redriven", "redriven"]


@since_level_14
def test_kept_messages_outlive_their_segment(deployment):
    with deployment.running(NEXT_DAY):
        for group in GROUPS:
            client = Client(deployment, group, "large")
            assert remoting.queue_bounds(deployment.leader(group), client.name, 0)[0] > 0, "the log was purged"
            assert client.bodies(f"{client.name}_kept") == ["kept 1", "kept 2"]


@since_level_14
def test_the_catalog_takes_a_change_to_both_broker_names(deployment):
    with deployment.running(NEXT_DAY):
        deployment.await_catalog()
        Client(deployment, "pair", "new").admin("PutUser", user={"name": "newcomer", "secret": "secret-of-newcomer"})
        deployment.await_catalog()
        assert "newcomer" in [user.name for user in Client(deployment, "raft", "new").admin("ListUsers").users]


@since_level_17
def test_a_move_is_pending_until_a_consumer_follows_it(deployment, clients):
    with deployment.running(NEXT_DAY):
        for client in clients:
            # Only the reset of a running group also holds against the commit of a tool.
            client.commit(*client.mover("reset"), MOVED_END)
            assert remoting.committed_offset(deployment.leader(client.group), *client.mover("reset"), 0) == 1
            for kind, target in MOVES.items():
                assert client.pull(*client.mover(kind), MOVED_END) == (PULL_OFFSET_MOVED, target), kind
                assert client.pull(*client.mover(kind), target) == (remoting.SUCCESS, MOVED_END), kind
            for kind in (*MOVES, "followed"):
                assert client.pull(*client.mover(kind), MOVED_END) == (PULL_NOT_FOUND, MOVED_END), kind
            offsets = table(deployment.leading(client.group), remoting.GET_ALL_CONSUMER_OFFSETS)
            assert f"{client.name}_moved@{client.name}_followed" in offsets
            assert f"{client.name}_moved@{client.name}_left" not in offsets


@since_level_17
def test_losses_stay_counted_once_and_units_keep_their_meaning(deployment, clients):
    with deployment.running(JUST_AFTER):
        for client in clients:
            # This pull skips the gap, and would count it if the broker did not know it.
            assert client.pull(f"{client.name}_stopped", f"{client.name}_purged", 0) == (PULL_OFFSET_MOVED, 3)
            assert client.losses() == LOSSES
            assert send_once(client, "units") == 0
        for group in GROUPS:
            metrics = request(deployment.leading(group).http, "/metrics")[1]
            assert "raftmq_messages_skipped_total 0" in metrics.splitlines()


@since_level_18
def test_skipped_and_finished_messages_do_not_return(deployment, clients):
    with deployment.running(NEXT_DAY):
        for client in clients:
            _, records = client.pop(0, HOUR_MS, **client.pair("skipped"))
            assert [message.body for message in decode(records)] == [b"after the skip"]
            received = []
            while len(received) < 2:
                popped, records = client.pop(0, HOUR_MS, "true", attemptId=len(received), **client.pair("failing"))
                for message in decode(records):
                    received.append(message.body)
                    client.ack_in_order(popped, message.offset)
            assert received == [b"fifo first", b"fifo behind"]
            for kind in ("skipped", "failing"):
                lag = json.loads(deployment.run(f"group lag {client.name}_{kind} --output json"))["lag"]
                assert lag == (kind == "skipped")


@since_level_21
def test_a_lane_is_still_open_and_skipped_messages_can_be_replayed(deployment, clients):
    with deployment.running(JUST_AFTER):
        for client in clients:
            client.send("marked after the start", {"env": "gray"}, topic=f"{client.name}_base")
            assert client.pulled("lane", "base") == [b"marked", b"marked after the start"]
            assert client.pulled("base", "base") == [b"marked before the lane", b"not marked"]
            name = f"{client.name}_differing"
            deployment.run(f"group reset {name} {name} --to skipped --yes")
            assert remoting.committed_offset(deployment.leader(client.group), name, name, 0) == 1
