"""A topic keeps its messages for its own time and size, and what is still needed outlives the log."""

import json
import signal
import time

import pytest

import archived
import cluster as e2e
import configured
import delivery
import remoting
from delivery import SOON, Client, bodies, command, gather

pytestmark = pytest.mark.e2e

DELETE_EXPIRED, SEARCH_OFFSET, VIEW_MESSAGE, QUERY_MESSAGE = 329, 29, 33, 12
UPDATE_CONFIG, END_TRANSACTION = 25, 37
SEGMENT_BYTES = 1 << 20
# A segment expires as soon as it is full, and goes on request.
SETTINGS = {
    "mappedFileSizeCommitLog": SEGMENT_BYTES,
    "maxMessageSize": SEGMENT_BYTES // 4,
    "commitLogPreallocateBytes": SEGMENT_BYTES,
    "fileReservedTime": 0,
    "deleteWhen": f"{(time.localtime().tm_hour + 12) % 24:02d}",
}
FOREVER = "+retention.time=forever"
ORDERS = [b"order %02d" % number for number in range(20)]


@pytest.fixture
def broker():
    with configured.running_brokers(SETTINGS, count=1) as brokers:
        yield brokers


@pytest.fixture
def client(broker):
    with Client(broker) as connected:
        yield connected


def turn_over(brokers):
    """Writes three segments, and has every broker that runs delete all that it had before."""
    with Client(brokers) as client:
        client.topic("filler")
        address = int(client.try_send("filler", b"x")["extFields"]["msgId"][-16:], 16)
        client.send("filler", *[bytes(SEGMENT_BYTES // 5)] * 15)
    for name in brokers.processes:

        def has_purged(name=name):
            remoting.ask(brokers.all_nodes[name]["address"], DELETE_EXPIRED)
            time.sleep(0.1)
            files = (brokers.data / name / "store/commitlog").glob("0*")
            return min(int(file.name) for file in files if file.name.isdigit()) > address

        e2e.await_that(f"the purge of {name}", SOON, has_purged)


def bounds(client, topic, queue=0):
    return remoting.queue_bounds(client.node["address"], topic, queue)


def run(brokers, line, code=0):
    done = command(brokers, *line.split())
    assert done.returncode == code, done.stderr
    return done


def result(brokers, line):
    return json.loads(run(brokers, f"{line} --output json").stdout)


def test_a_kept_message_is_found_in_every_way_after_its_segment_is_gone(broker, client):
    client.topic("Orders", attributes=FOREVER)
    client.topic("Other")
    client.group("G")
    for body in ORDERS:
        client.send("Orders", body, properties={"KEYS": body.decode().replace(" ", "-")})
        client.send("Other", body)
        time.sleep(0.002)
    stored, time_ms = client.pull("G", "Orders"), int(time.time() * 1000)
    for _ in range(3):
        turn_over(broker)
    client.send("Orders", b"order 20")
    assert bounds(client, "Other") == (20, 20)
    assert client.pull("G", "Orders")[:20] == stored
    address = stored[7].physical_offset
    assert delivery.decode(client.ok(VIEW_MESSAGE, {"offset": address, "topic": "Orders"})[1]) == [stored[7]]
    query = {"topic": "Orders", "key": "order-07", "maxNum": 9, "beginTimestamp": 0, "endTimestamp": 2**62}
    assert delivery.decode(client.ok(QUERY_MESSAGE, query)[1]) == [stored[7]]
    for asked_ms, offset in ((1, "0"), (time_ms, "20")):
        assert client.ok(SEARCH_OFFSET, {"topic": "Orders", "queueId": 0, "timestamp": asked_ms})[0]["offset"] == offset
    assert bodies(client.pop("G", "Orders", initMode=0)) == [*ORDERS, b"order 20"]
    client.send_back("G", stored[7], delay_level=-1)
    assert bodies(client.pull("G", "%DLQ%G")) == [ORDERS[7]]

    broker.end(["n1"], signal.SIGTERM)
    exported = archived.must("log", "export", broker.data / "n1/store", "--topic", "Orders").stdout.splitlines()
    assert sorted(json.loads(line)["queueOffset"] for line in exported) == list(range(21))
    for file in (broker.data / "n1/store/consumequeue").iterdir():
        file.unlink()
    broker.start()
    with Client(broker) as again:
        assert again.pull("G", "Orders")[:20] == stored


def test_by_default_all_that_is_owed_outlives_the_log(broker, client):
    client.group("G")
    for topic in ("Unread", "Consumed", "Popped", "Timed", "Open", "Unclaimed"):
        client.topic(topic)
    for topic, offset in (("Unread", 5), ("Consumed", 20)):
        client.send(topic, *ORDERS)
        client.commit("G", topic, offset)
    client.send("Unclaimed", *ORDERS)
    client.send("Popped", *ORDERS[:1])
    assert client.pop("G", "Popped", invisible_ms=10_000, initMode=0)
    client.send("Timed", *ORDERS[:1], properties={"TIMER_DELAY_SEC": 10})
    half = client.try_send("Open", ORDERS[0], {"TRAN_MSG": "true", "PGROUP": "P"}, sysFlag=4)["extFields"]
    for message in client.pull("G", "Consumed")[:2]:
        client.send_back("G", message, delay_level=-1)
    for _ in range(2):
        turn_over(broker)
    assert [bounds(client, topic) for topic in ("Unread", "Consumed", "Unclaimed")] == [(5, 20), (20, 20), (20, 20)]
    assert bodies(client.pull("G", "Unread", 5)) == ORDERS[5:]
    assert bodies(client.pull("G", "%DLQ%G")) == ORDERS[:2]
    ending = {"producerGroup": "P", "topic": "Open", "commitOrRollback": 8, "msgId": half["msgId"]}
    ending |= {"tranStateTableOffset": half["queueOffset"], "commitLogOffset": int(half["msgId"][-16:], 16)}
    client.ok(END_TRANSACTION, ending)
    for fetch in (client.pull, "Open"), (client.pull, "Timed"), (client.pop, "Popped"):
        assert bodies(gather(1, lambda fetch=fetch: fetch[0]("G", fetch[1]))) == ORDERS[:1]

    run(broker, "group redrive G --yes")
    turn_over(broker)
    assert bounds(client, "%DLQ%G") == (2, 2)
    assert bodies(client.pull("G", "%RETRY%G")) == ORDERS[:2]


def test_a_search_finds_a_copy_among_more_than_a_scan_reads(broker, client):
    # A scan reads 300,000 messages, and as many in each queue.
    client.topic("Orders", 1_000)
    client.group("G")
    client.commit("G", "Orders", 0)
    for number in range(600):
        client.send("Orders", b"order", properties={"KEYS": f"order-{number}"})
    oldest = client.pull("G", "Orders")[:1]
    query = {"topic": "Orders", "key": "order-0", "maxNum": 9, "beginTimestamp": 0, "endTimestamp": 2**62}
    for _ in range(2):
        turn_over(broker)
        assert delivery.decode(client.ok(QUERY_MESSAGE, query)[1]) == oldest


def test_the_preview_of_a_deletion_counts_what_waits_for_the_topic(broker, client):
    for topic in ("Orders", "Other"):
        client.topic(topic)
        client.await_route(topic)
        client.send(topic, *ORDERS[:3], properties={"TIMER_DELAY_SEC": 3_600})
    client.send("Orders", *ORDERS[:2], properties={"DELAY": 18})
    client.send("Orders", ORDERS[0], properties={"TRAN_MSG": "true", "PGROUP": "P"}, sysFlag=4)
    assert result(broker, "topic delete Orders")[0]["messages"] == 6
    assert "that wait for Other are lost: 3" in run(broker, "topic delete Other").stderr


def test_with_expiry_only_dead_letters_reserved_topics_and_groups_that_ask_outlive_the_log(broker, client):
    client.ok(UPDATE_CONFIG, {}, b"unreadRetention=0")
    client.topic("Reserved", attributes="+reserve.time=1")
    client.group("patient", attributes={"+retention.unread": "1d"})
    client.group("usual")
    for topic, group in (("Waited", "patient"), ("Missed", "usual"), ("Reserved", "usual")):
        client.topic(topic)
        client.send(topic, *ORDERS)
        client.commit(group, topic, 5)
    client.send_back("usual", client.pull("usual", "Missed")[0], delay_level=-1)
    assert len(client.pop("patient", "Waited", maxMsgNums=3)) == 3
    turn_over(broker)
    assert bodies(client.pull("patient", "Waited", 5)) == ORDERS[5:]
    assert bodies(client.pull("usual", "Reserved")) == ORDERS
    assert bodies(client.pull("usual", "%DLQ%usual")) == ORDERS[:1]
    assert bounds(client, "Missed") == (20, 20)
    client.await_route("Waited")
    (usage,) = result(broker, "topic usage Waited")
    assert [(one["name"], one["messages"]) for one in usage["holders"]] == [("group patient", 15)]

    client.group("patient", attributes={"-retention.unread": ""})
    turn_over(broker)
    assert bounds(client, "Waited") == (20, 20)


def test_retries_stay_as_long_as_their_topic_asks_for(broker, client):
    client.topic("Orders", attributes=FOREVER)
    client.send("Orders", ORDERS[0])
    for group in ("pusher", "popper"):
        client.group(group)
    client.commit("pusher", "Orders", 1)
    client.send_back("pusher", client.pull("pusher", "Orders")[0], delay_level=1)
    assert client.pop("popper", "Orders", initMode=0, invisibleTime=100)
    retries = {"pusher": "%RETRY%pusher", "popper": "%RETRY%popper_Orders"}
    for topic in retries.values():
        client.await_route(topic)
        e2e.await_that("a retry", SOON, lambda topic=topic: bounds(client, topic) == (0, 1))
    turn_over(broker)
    for group, topic in retries.items():
        assert bodies(client.pull(group, topic)) == ORDERS[:1]


def test_a_topic_is_cut_to_its_time_and_its_size_but_not_before_a_group_that_waits_or_has_popped(client):
    client.group("patient", attributes={"+retention.unread": "1h"})
    limits = {"Brief": "+retention.time=1s", "Waited": "+retention.time=1s", "Small": "+retention.bytes=1MB"}
    client.group("slow")
    client.topic("Popped", 2)
    client.send("Popped", b"under way")
    assert client.pop("slow", "Popped", initMode=0, invisibleTime=600_000)
    limits["Popped"] = "+retention.time=1s,+accept.loss=true"
    for topic, attributes in limits.items():
        client.topic(topic, 2, attributes=attributes)
    client.commit("patient", "Waited", 0)
    for number in range(20):
        for topic in limits:
            client.send(topic, bytes(99_000), queueId=number % 2)
    client.commit("patient", "Waited", 4)
    wanted = {"Brief": [(10, 10)] * 2, "Waited": [(4, 10), (0, 10)], "Small": [(5, 10)] * 2}
    wanted["Popped"] = [(0, 11), (10, 10)]
    found = lambda: {topic: [bounds(client, topic, queue) for queue in range(2)] for topic in limits}  # noqa: E731
    e2e.await_that("the floors", SOON, lambda: found() == wanted)
    assert not client.pull("patient", "Brief") and len(client.pull("patient", "Small", 5)) > 0


def test_a_purge_empties_a_topic_only_with_consent_and_consumers_go_on(broker, client):
    client.topic("Orders", attributes=FOREVER)
    client.await_route("Orders")
    client.group("stopped")
    client.commit("stopped", "Orders", 0)
    client.send("Orders", *ORDERS[:8])
    time.sleep(0.01)
    time_ms = int(time.time() * 1000)
    client.send("Orders", *ORDERS[8:])
    turn_over(broker)

    def whole(messages):
        losses = [{"group": "stopped", "messages": messages}]
        return {"broker": "E2eBroker", "silentMembers": 0, "messages": messages, "losses": losses}

    assert result(broker, "topic purge Orders")[0] == whole(20) | {"deleted": False}
    assert result(broker, f"topic purge Orders --before {time_ms} --yes")[0]["messages"] == 8
    assert bounds(client, "Orders") == (8, 20)
    assert result(broker, "topic purge Orders --yes")[0] == whole(12) | {"deleted": True}
    client.send("Orders", b"later")
    assert result(broker, "group lag stopped")["lag"] == 1
    client.group("G")
    assert bodies(gather(1, lambda: client.pop("G", "Orders", initMode=0))) == [b"later"]
    assert "of the broker itself" in run(broker, "topic purge SCHEDULE_TOPIC_XXXX --yes", 1).stderr


def test_a_purge_says_when_its_count_lacks_the_answer_of_a_member():
    with configured.running_brokers(SETTINGS, configured.share_name_server) as brokers, Client(brokers) as client:
        client.topic("Orders")
        client.await_route("Orders")
        client.send("Orders", *ORDERS)
        assert "Not every member" not in run(brokers, "topic purge Orders").stderr
        brokers.kill("n2" if brokers.leader() == "n3" else "n3")
        assert "Not every member of E2eBroker answered" in run(brokers, "topic purge Orders").stderr
        assert result(brokers, "topic purge Orders --yes")[0]["silentMembers"] == 1


def test_a_retention_that_deletes_says_how_many_first_and_contradictions_are_refused(broker, client):
    client.topic("Orders", attributes=FOREVER)
    client.await_route("Orders")
    client.send("Orders", *ORDERS)
    client.group("patient", attributes={"+retention.unread": "forever"})
    client.commit("patient", "Orders", 0)
    assert result(broker, "group show patient")["attributes"] == {"retention.unread": "forever"}
    time.sleep(1.1)
    for change in ("retention.time=1s", "retention.time"):
        assert "about 20 messages" in run(broker, f"topic update Orders --attribute {change}", 1).stderr
    with pytest.raises(remoting.Failed, match="about 20 messages.*accept.loss=true"):
        client.topic("Orders", attributes="+retention.time=1s")
    for attributes, words in (
        ("+retention.time=72", "such as 36h"),
        ("+retention.time=1h,+reserve.time=2", "shorter than reserve.time"),
        ("+retention.time=1m,+dedup.window=61", "shorter than dedup.window"),
        ("+retention.unread=1h", "unsupported key"),
    ):
        with pytest.raises(remoting.Failed, match=words):
            client.topic("Orders", attributes=attributes)
    assert "no attribute of a group" in run(broker, "group create G --attribute retention.time=1h", 1).stderr
    run(broker, "topic update Orders --attribute retention.time=1h")
    run(broker, "topic update Orders --attribute retention.time=1s --yes")
    assert result(broker, "topic show Orders")["brokers"][0]["attributes"] == {"retention.time": "1s"}


def test_a_member_that_was_wiped_gets_the_kept_messages_and_leads_with_them():
    with configured.running_brokers(SETTINGS) as brokers:
        with Client(brokers) as client:
            client.topic("Orders", attributes=FOREVER)
            client.send("Orders", *ORDERS)
        turn_over(brokers)
        wiped = next(name for name in brokers.all_nodes if name != brokers.await_leader())
        brokers.kill(wiped)
        (brokers.data / wiped).rename(brokers.data / "former")
        turn_over(brokers)
        brokers.restart(wiped)
        brokers.await_ready()
        http = brokers.all_nodes[brokers.await_leader()]["httpAddress"]
        archived.must("admin", "transfer", "--address", http, "--to", wiped)
        with Client(brokers) as client:
            assert client.node["name"] == wiped
            assert bodies(client.pull("G", "Orders")) == ORDERS


def test_a_drain_waits_for_what_a_topic_keeps(broker, client):
    client.topic("Orders", attributes=FOREVER)
    client.send("Orders", *ORDERS)
    address = ("--address", client.node["httpAddress"])
    archived.must("admin", "drain", *address, "--notice", "500ms")
    e2e.await_that("the reason", SOON, lambda: "retention of Orders" in archived.run("status", *address).stdout)


def test_a_drain_waits_for_a_topic_that_nobody_has_read():
    with configured.running_brokers({}, count=1) as broker, Client(broker) as client:
        client.topic("Audit")
        client.await_route("Audit")
        client.send("Audit", *ORDERS)
        address = ("--address", client.node["httpAddress"])
        archived.must("admin", "drain", *address, "--notice", "500ms")
        e2e.await_that("the reason", SOON, lambda: "messages of Audit" in archived.run("status", *address).stdout)
        client.group("G")
        client.commit("G", "Audit", len(ORDERS))
        e2e.await_that("its end", SOON, lambda: "Audit" not in archived.run("status", *address).stdout)


def test_an_archive_that_began_later_than_a_kept_message_restores_it(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with archived.in_folder(tmp_path) as site:
        original = site.broker("original", **SETTINGS)
        url = original.settings.pop("archiveUrl")
        original.start()
        with Client(original) as client:
            client.topic("Orders", 2, attributes=FOREVER)
        original.send(20)
        turn_over(original)
        original.send(4)
        wanted = [message.body for message in original.messages()]
        original.halt()
        original.settings["archiveUrl"] = url
        original.start()
        original.backup("all")
        names = ("-n", original.name_server())
        restored = archived.result("restore", "-c", original.conf, *names, "--topic", "Orders", "--into", "Copy")
        assert restored["messages"] == 24
        assert [message.body for message in original.messages("Copy")] == wanted
