"""A group gets what it is owed: in queues that were added or hidden, under other broker names, and after it has changed
how it consumes."""

import contextlib
import itertools
import json
import time

import pytest

import cluster as e2e
import configured
import delivery
import messaging
import remoting
from delivery import SOON, Client, bodies, gather

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("owed_messages")]

LOCK = 41
CLONE_OFFSETS = 314
SEGMENT_BYTES = 2 << 20
SETTINGS = {"mappedFileSizeCommitLog": SEGMENT_BYTES, "maxMessageSize": 1 << 19, "messageDelayLevel": "1s 1s 1s 1s"}
NUMBERS = itertools.count()


@contextlib.contextmanager
def broker_name(name, first=None, **settings):
    shared = {"namesrvAddr": first.name_server()} if first else {}
    with configured.running_brokers(SETTINGS | {"brokerName": name} | shared | settings, count=1) as brokers:
        yield brokers


@pytest.fixture(scope="module")
def first():
    with broker_name("a") as brokers:
        yield brokers


@pytest.fixture
def client(first):
    with Client(first) as connected:
        yield connected


@pytest.fixture
def name(client):
    """A topic of one queue and a group, which no other test uses."""
    name = f"case{next(NUMBERS)}"
    client.topic(name)
    client.group(name)
    client.await_route(name)
    return name


def age(client):
    """Writes more than a segment. Until then, even a new group begins with the first message."""
    client.topic("filler")
    client.send("filler", *[bytes(SEGMENT_BYTES // 5)] * 11)


def names_in_service(client):
    return client.ok(delivery.GET_PROGRESS, {"consumerGroup": "any", "allTopics": "true"})[0][
        "otherBrokerNames"
    ].split()


def consume_one(client, name):
    client.send(name, b"first")
    client.commit(name, name, 1)


@pytest.mark.parametrize("way", ["pull", "pop", "ordered pop", "latest", "0s"])
def test_a_queue_that_was_added_is_read_from_its_beginning(first, client, name, way):
    consume_one(client, name)
    client.topic(name, 2)
    client.send(name, b"a", b"b", queueId=1)
    age(client)
    client.await_lag(name, 2)
    if way == "pull":
        assert client.offset(name, name, 1) == 0
    elif way in ("latest", "0s"):
        client.await_route(name, 2)
        options = ("--group", name, "--from", way, "--max", "2", "-o", "json")
        read = delivery.command(first, "consume", name, *options)
        assert [json.loads(line)["body"] for line in read.stdout.splitlines()] == ["a", "b"], read.stderr
    else:
        assert bodies(client.pop(name, name, order=str(way != "pop").lower())) == [b"a", b"b"]


def test_a_new_group_skips_in_all_queues_what_came_before_it(client, name):
    client.topic(name, 2)
    for queue_id in range(2):
        client.send(name, b"old", queueId=queue_id)
    age(client)
    assert client.offset(name, name, 0) is None
    client.commit(name, name, 1)
    client.send(name, b"new", queueId=1)
    assert client.offset(name, name, 1) is None, "a consumer of unknown wishes chooses by itself"
    client.heartbeat(name, [name])
    assert client.offset(name, name, 1) == 1


def test_a_queue_that_was_hidden_still_reaches_both_kinds_of_consumers(client, name):
    popper, retry = f"{name}pop", f"%RETRY%{name}"
    client.group(popper)
    client.topic(name, 2)
    for group in (name, popper):
        client.commit(group, name, 0, queue_id=1)
    client.send(name, b"hidden", queueId=1)
    client.topic(name, 1, raftmqMayHide="true")
    assert client.progress(name)[name, 1]["brokerOffset"] == 1
    assert bodies(client.pop(popper, name)) == [b"hidden"]
    client.heartbeat(name, [name, retry])
    (message,) = gather(1, lambda: client.pull(name, name) + client.pull(name, retry))
    assert (message.body, message.properties["RETRY_TOPIC"]) == (b"hidden", name)


def test_a_hidden_message_without_room_for_a_copy_is_a_dead_letter_and_holds_up_no_other(client, name):
    retry = f"%RETRY%{name}"
    client.topic(name, 2)
    client.commit(name, name, 0)
    client.send(name, b"long", properties={"long": "x" * 32_600}, queueId=1)
    client.send(name, b"short", queueId=1)
    client.topic(name, 1, raftmqMayHide="true")
    client.heartbeat(name, [name, retry])
    assert bodies(gather(1, lambda: client.pull(name, name) + client.pull(name, retry))) == [b"short"]
    assert bodies(client.pull(name, f"%DLQ%{name}")) == [b"long"]


@pytest.mark.parametrize(("way", "cluster"), [("pull", "E2eCluster"), ("pop", "E2eCluster"), ("pop", "Another")])
def test_a_new_broker_name_is_read_from_its_beginning(first, client, name, way, cluster):
    consume_one(client, name)
    with broker_name(f"{name}b", first, brokerClusterName=cluster) as second, Client(second) as there:
        there.topic(name)
        there.send(name, b"a", b"b")
        age(there)
        if way == "pull":
            assert there.offset(name, name) == 0
        else:
            assert bodies(there.pop(name, name)) == [b"a", b"b"]


def test_a_topic_that_comes_when_the_other_name_is_gone_is_read_from_its_beginning(first, client):
    with broker_name("former", first) as former, Client(former) as there:
        for topic in ("moved", "shared"):
            there.topic(topic)
        there.group("movers")
        for topic in ("moved", "shared"):
            there.commit("movers", topic, 0)
        client.topic("shared")
        e2e.await_that("the group to be known", 2 * SOON, lambda: client.progress("movers"))
    client.topic("moved")
    client.send("moved", b"a", b"b")
    age(client)
    assert bodies(client.pop("movers", "moved")) == [b"a", b"b"]


def test_a_group_that_began_just_before_its_name_failed_skips_nothing_under_another(first, client, name):
    with broker_name(f"{name}b", first) as second, Client(second) as there:
        there.topic(name)
        there.group("witness")
        there.commit("witness", name, 0)
        e2e.await_that("the name to be heard", 2 * SOON, lambda: client.progress("witness"))
        there.group(name)
        there.commit(name, name, 0)
        second.kill("n1")
    client.send(name, b"a", b"b")
    age(client)
    assert bodies(client.pop(name, name)) == [b"a", b"b"]


@pytest.mark.parametrize("way", ["pop", "pull from a time"])
def test_a_group_goes_back_when_a_name_that_was_down_tells_where_it_had_begun(way):
    with broker_name("down") as down, Client(down) as old:
        old.topic("late")
        old.group("late")
        consume_one(old, "late")
        down.kill("n1")
        with broker_name("added") as added, Client(added) as new:
            new.topic("late")
            new.send("late", b"a", b"b")
            age(new)
            if way == "pop":
                assert b"a" not in bodies(new.pop("late", "late"))
            else:
                new.heartbeat("late", ["late"], begins="CONSUME_FROM_TIMESTAMP")
                assert new.offset("late", "late") is None
                new.commit("late", "late", 2)
            down.settings["namesrvAddr"] = added.name_server()
            down.start()
            e2e.await_that("the move", 2 * SOON, lambda: new.offset("late", "late") == 0)
            if way == "pop":
                assert bodies(new.pop("late", "late")) == [b"a", b"b"]
                return
            # The consumer has not been told yet, and commits its old offset at the next leader.
            added.kill("n1")
            added.start()
            with Client(added) as again:
                again.commit("late", "late", 2)
                e2e.await_that("the move", 2 * SOON, lambda: again.offset("late", "late") == 0)
                assert bodies(gather(2, lambda: again.pull("late", "late"))) == [b"a", b"b"]


def test_a_clone_goes_back_with_its_original_and_both_again_for_an_earlier_start():
    def begin(brokers):
        with Client(brokers) as old:
            old.topic("late")
            old.group("late")
            consume_one(old, "late")
        brokers.kill("n1")

    with broker_name("added") as added, Client(added) as new:
        new.topic("late")
        with broker_name("early") as early, broker_name("later") as later:
            begin(early)
            new.send("late", b"a")
            # Starts that are closer together count as one.
            time.sleep(11)
            begin(later)
            new.send("late", b"b", b"c")
            age(new)
            assert b"b" not in bodies(new.pop("late", "late"))
            new.ok(CLONE_OFFSETS, {"srcGroup": "late", "destGroup": "clone", "topic": "late", "offline": "true"})
            for down, offset in ((later, 1), (early, 0)):
                down.settings["namesrvAddr"] = added.name_server()
                down.start()
                for group in ("late", "clone"):
                    e2e.await_that(group, 2 * SOON, lambda group=group, to=offset: new.offset(group, "late") == to)
            assert bodies(new.pop("clone", "late")) == [b"a", b"b", b"c"]


def test_offsets_that_were_set_on_purpose_are_not_moved_back():
    with broker_name("added") as added, Client(added) as new, broker_name("down") as down:
        new.topic("late", 2)
        with Client(down) as old:
            old.topic("late")
            for group in ("earlier", "late"):
                old.group(group)
                old.commit(group, "late", 0)
        down.kill("n1")
        for queue_id in range(2):
            new.send("late", b"a", b"b", b"c", queueId=queue_id)
        age(new)
        for group in ("late", "young"):
            new.pop(group, "late")
        new.ok(CLONE_OFFSETS, {"srcGroup": "young", "destGroup": "earlier", "topic": "late", "offline": "true"})
        cloned = new.offset("earlier", "late")
        new.await_route("late", 2)
        reset = ("group", "reset", "late", "late", "--queue", "1", "--to", "latest", "--yes")
        assert delivery.command(added, *reset).returncode == 0
        down.settings["namesrvAddr"] = added.name_server()
        down.start()
        # Groups are looked at in the order of their names, so this one is last.
        e2e.await_that("the move", 2 * SOON, lambda: new.offset("late", "late") == 0)
        assert (new.offset("late", "late", 1), new.offset("earlier", "late")) == (3, cloned) and cloned > 0


def test_commands_tell_of_a_broker_name_that_is_down():
    with broker_name("up") as up, Client(up) as here:
        here.topic("split")
        here.group("clone")
        with broker_name("gone", up) as gone, Client(gone) as there:
            there.topic("split")
            for group in ("split", "witness"):
                there.group(group)
            consume_one(there, "split")
            here.group("split")
            consume_one(here, "split")
            # A new name makes itself known. The older one would not look before half a minute has passed.
            e2e.await_that("the name", SOON, lambda: names_in_service(here))
            there.commit("witness", "split", 0)
            e2e.await_that("a round", 2 * SOON, lambda: here.progress("witness"))
        up.kill("n1")
        up.start()

        def missing():
            shown = delivery.command(up, "group", "lag", "split", "-o", "json").stdout
            return shown and json.loads(shown).get("missingBrokers")

        assert e2e.await_that("the name to be missed", SOON, missing) == ["gone"]
        for words in (("reset", "split", "split", "--to", "earliest"), ("clone-offsets", "split", "clone")):
            done = delivery.command(up, "group", *words, "--yes")
            assert (done.returncode, "not at gone" in done.stderr) == (1, True), done.stderr
        assert remoting.committed_offset(up.all_nodes["n1"]["address"], "split", "split", 0) == 0
        address = ("--address", up.all_nodes["n1"]["httpAddress"])
        assert delivery.command(up, "admin", "drain", "--notice", "1s", *address).returncode == 0
        waits = "broker name gone, which is down,"
        e2e.await_that("the drain", SOON, lambda: waits in delivery.command(up, "status", *address).stdout)


def test_a_new_group_under_a_former_name_takes_nothing_back():
    with broker_name("stays") as stays, Client(stays) as here:
        here.topic("reused")
        for group in ("former", "witness"):
            with broker_name("again", stays) as other, Client(other) as there:
                there.topic("reused")
                there.group(group)
                there.commit(group, "reused", 0)
                e2e.await_that("a round", 2 * SOON, lambda group=group: here.progress(group))
                here.send("reused", group.encode())
                age(here)
        assert bodies(here.pop("former", "reused")) == [b"former", b"witness"]


def test_a_deleted_group_is_owed_nothing_under_a_name_that_it_never_reached():
    with broker_name("began") as began, Client(began) as here:
        here.topic("left")
        here.group("left")
        consume_one(here, "left")
        with broker_name("unreached", began) as other, Client(other) as there:
            there.topic("left")
            there.send("left", b"owed")
            e2e.await_that("the lag", 2 * SOON, lambda: there.progress("left"))
            assert delivery.command(began, "group", "delete", "left", "--yes").returncode == 0
            assert not there.progress("left")


def test_the_lag_warns_of_a_name_that_refuses_another():
    with broker_name("open") as plain, Client(plain) as here:
        here.topic("hidden")
        here.group("hidden")
        consume_one(here, "hidden")
        with broker_name("secured", plain, **configured.SECURED):

            def warning():
                return delivery.command(plain, "group", "lag", "hidden", "--topic", "hidden").stderr

            e2e.await_that("the warning", SOON, lambda: "secured refuses the inner user of open" in warning())


def test_a_resend_to_a_group_keeps_the_flag_and_the_broker_name(first, client, name):
    retries = f"%RETRY%{name}"
    client.send(name, b"again", flag=7, properties={"UNIQ_KEY": "A" * 32})
    client.heartbeat(name, [name, retries])
    with broker_name(f"{name}b", first) as second, Client(second) as there:
        there.heartbeat(name, [name, retries])
        e2e.await_that(
            "the route", SOON, lambda: f"{name}b" in delivery.command(first, "topic", "show", retries).stdout
        )
        for _ in range(6):
            done = delivery.command(first, "message", "resend", name, "A" * 32, "--group", name)
            assert done.returncode == 0, done.stderr
        assert [message.flag for message in client.pull(name, retries)] == [7] * 6


def test_a_reset_reaches_the_owner_of_a_queue_although_a_pull_of_the_former_one_still_waits(first, client, name):
    client.send(name, b"a", b"b")
    client.commit(name, name, 2)
    client.heartbeat(name, [name])
    fields = delivery.queue(name, name, 0) | {"queueOffset": 2, "maxMsgNums": 32, "sysFlag": 6, "subscription": "*"}
    with Client(first) as former:
        former.write(remoting.PULL_MESSAGE, fields | {"suspendTimeoutMillis": 20_000})
        e2e.await_that("the pull to wait", SOON, lambda: first.metric("n1", "raftmq_parked_pulls"))
        reset = ("group", "reset", name, name, "--to", "earliest", "--broker", "a", "--yes")
        assert delivery.command(first, *reset).returncode == 0
        assert former.answer()[0]["extFields"]["nextBeginOffset"] == "0"
    # The first answer to the owner is lost with its connection.
    for _ in range(2):
        with Client(first) as owner:
            owner.write(remoting.UPDATE_CONSUMER_OFFSET, delivery.queue(name, name, 0) | {"commitOffset": 2})
            assert owner.call(remoting.PULL_MESSAGE, fields | {"sysFlag": 4})[0]["extFields"]["nextBeginOffset"] == "0"
    assert client.offset(name, name) == 0
    assert bodies(client.pull(name, name)) == [b"a", b"b"]


def test_a_group_without_retry_queues_keeps_a_failed_message_as_a_dead_letter(client, name):
    client.group(name, retryQueueNums=0)
    client.send(name, b"failed")
    client.send_back(name, client.pull(name, name)[0])
    assert bodies(client.pull(name, f"%DLQ%{name}")) == [b"failed"]


def test_a_message_without_room_for_a_retry_becomes_a_dead_letter(first, client, name):
    client.send(name, b"full", properties={"own": "x" * 32_650})
    client.send_back(name, client.pull(name, name)[0])
    (letter,) = gather(1, lambda: client.pull(name, f"%DLQ%{name}"))
    assert (letter.body, len(letter.properties["own"])) == (b"full", 32_650)
    dead = f"%DLQ%{name}"
    e2e.await_that("the route", SOON, lambda: remoting.master(first.name_server(), dead))
    resend = ("message", "resend", dead, letter.properties["UNIQ_KEY"])
    assert "name the topic with --to" in delivery.command(first, *resend).stderr
    assert "does not say where it came from" in delivery.command(first, *resend, "--group", name).stderr


def test_a_name_passes_on_the_groups_of_one_that_it_has_replaced(first, client, name):
    with broker_name(f"{name}old", first) as old, Client(old) as there:
        there.topic(name)
        there.group(name)
        there.commit(name, name, 0)
        e2e.await_that("the group to be known", 2 * SOON, lambda: client.progress(name))
    with broker_name(f"{name}new", first) as new, Client(new) as there:
        there.topic(name)
        there.send(name, b"a", b"b")
        age(there)
        assert there.offset(name, name) == 0
        e2e.await_that("the group to be passed on", 2 * SOON, lambda: there.progress(name))
        assert bodies(there.pop(name, name)) == [b"a", b"b"]


def test_a_clone_is_owed_the_queues_that_its_original_has_not_begun(first, client, name):
    consume_one(client, name)
    client.topic(name, 2)
    client.group(f"{name}clone")
    client.send(name, b"a", b"b", queueId=1)
    age(client)
    cloned = delivery.command(first, "group", "clone-offsets", name, f"{name}clone", "--yes", "-o", "json")
    assert [(row["queue"], row["toOffset"]) for row in json.loads(cloned.stdout)["queues"]] == [(0, 1), (1, 0)]
    assert bodies(client.pop(f"{name}clone", name)) == [b"a", b"b"]


def test_nothing_is_moved_that_a_member_tends_or_does_not_subscribe_to(client, name):
    """The retries of another group show when these would have been moved."""
    tending, away = f"{name}tending", f"{name}away"
    client.send(name, b"failed")
    for group in (name, tending, away):
        client.group(group)
        client.pop(group, name, invisible_ms=500, initMode=0)
    retries = f"%RETRY%{tending}_{name}"
    e2e.await_that("the retries", SOON, lambda: client.offset(tending, retries) is not None)
    for group, topics in ((name, [name]), (tending, [name]), (away, [])):
        client.heartbeat(group, [*topics, f"%RETRY%{group}"])
    moved = []

    def has_message(group):
        return client.pull(group, name, 1) + client.pull(group, f"%RETRY%{group}")

    def is_moved():
        client.commit(tending, retries, 0)
        moved.append([group for group in (tending, away, name) if has_message(group)])
        time.sleep(0.5)
        return moved.count([name]) == 8 or moved[-1] not in ([], [name])

    e2e.await_that("the move", SOON, is_moved)
    assert moved[-1] == [name]


def test_a_drain_waits_for_a_group_of_another_name_and_for_dead_letters(first, client, name):
    consume_one(client, name)
    with broker_name(f"{name}b", first) as second, Client(second) as there:
        address, dead = ("--address", there.node["httpAddress"]), "%DLQ%failing"

        def await_status(text):
            e2e.await_that(text, 2 * SOON, lambda: text in delivery.command(second, "status", *address).stdout)

        there.topic(name)
        there.group("failing")
        there.send(name, b"unread")
        there.send_back("failing", there.pull("failing", name)[0], delay_level=-1)
        assert delivery.command(second, "admin", "drain", "--notice", "1s", *address).returncode == 0
        await_status(f"consumer group {name} in topic {name}")
        assert f"{name}b" in names_in_service(client)
        e2e.await_that("the route", SOON, lambda: f"{name}b" in delivery.command(first, "topic", "show", name).stdout)
        reset = delivery.command(first, "group", "reset", name, name, "--to", "latest", "--yes", "--broker", f"{name}b")
        assert reset.returncode == 0, reset.stderr
        await_status(f"waiting for the dead letters in {dead} ")
        await_status("drainWaitsForDeadLetters=false")
        for waits, status in (("false", ", drained"), ("true", f"waiting for the dead letters in {dead} ")):
            key = f"drainWaitsForDeadLetters={waits}"
            assert delivery.command(first, "cluster", "config", f"{name}b", "--set", key).returncode == 0
            await_status(status)
        there.commit("failing", dead, 1)
        await_status(", drained")
    assert f"{name}b" not in names_in_service(client)


@pytest.mark.parametrize("is_ordered", [False, True])
def test_the_retries_of_a_group_that_pulled_reach_it_when_it_pops(client, name, is_ordered):
    client.send(name, b"failed")
    client.send_back(name, client.pull(name, name)[0])
    client.commit(name, name, 1)
    client.await_lag(name, 1)
    assert bodies(gather(1, lambda: client.pop(name, name, order=str(is_ordered).lower()))) == [b"failed"]


def test_the_retries_of_a_group_that_popped_reach_it_when_it_pulls(client, name):
    retry = f"%RETRY%{name}"
    client.send(name, b"failed")
    assert bodies(client.pop(name, name, invisible_ms=500, initMode=0)) == [b"failed"]
    client.heartbeat(name, [name, retry])
    (message,) = gather(1, lambda: client.pull(name, name, 1) + client.pull(name, retry))
    assert (message.body, message.properties["RETRY_TOPIC"]) == (b"failed", name)
    client.commit(name, retry, 1)
    client.await_lag(name, 0)


def test_the_retries_of_a_group_reach_it_when_it_has_become_orderly(client, name):
    client.send(name, b"failed")
    assert bodies(client.pop(name, name, invisible_ms=500, initMode=0)) == [b"failed"]
    client.group(name, consumeMessageOrderly=True)
    assert bodies(gather(1, lambda: client.pop(name, name, order="true"))) == [b"failed"]


def test_a_message_that_is_resent_to_a_group_with_locks_is_no_dead_letter(first, client, name):
    client.send(name, b"again", properties={"UNIQ_KEY": "A" * 32})
    client.heartbeat(name, [name])
    queues = [{"brokerName": "a", "topic": name, "queueId": 0}]
    client.ok(LOCK, {}, json.dumps({"consumerGroup": name, "clientId": "orderly", "mqSet": queues}).encode())
    resent = delivery.command(first, "message", "resend", name, "A" * 32, "--group", name)
    assert resent.returncode == 0, resent.stderr
    assert bodies(client.pull(name, f"%RETRY%{name}")) == [b"again"]


def test_a_dead_letter_that_is_resent_reaches_a_grpc_group(first, client, name):
    dead = f"%DLQ%{name}"
    with messaging.Client(client.node["grpcAddress"]) as consumer:
        client.send(name, b"dead")
        client.commit(name, name, 0)
        (message,) = consumer.receive(name, name, "a").messages
        messaging.ok(consumer.dead_letter(name, message))
        e2e.await_that("the route", SOON, lambda: remoting.master(first.name_server(), dead))
        message_id = message.system_properties.message_id
        resent = delivery.command(first, "message", "resend", dead, message_id, "--group", name)
        assert resent.returncode == 0, resent.stderr
        (again,) = gather(1, lambda: consumer.receive(name, name, "a").messages)
        assert (again.body, again.topic.name) == (b"dead", name)
