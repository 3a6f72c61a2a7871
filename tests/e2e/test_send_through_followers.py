"""The broker names of `sendThroughFollowers` stay away from ordered topics, and mislead neither proxies nor tools."""

import contextlib
import json
import subprocess

import pytest

import cluster as e2e
import configured
import remoting

pytestmark = pytest.mark.e2e

SEND, END_TRANSACTION, CLUSTER_INFO, ALL_TOPICS, SYSTEM_TOPICS = 10, 37, 106, 206, 304
PREPARED, COMMIT = 4, 8
CLUSTER, BROKER = "E2eCluster", "E2eBroker"
TIMEOUT = 30


def share_name_servers(group):
    group.settings["namesrvAddr"] = ";".join(f"127.0.0.1:{node['nameServerPort']}" for node in group.all_nodes.values())
    return contextlib.nullcontext()


def running(**settings):
    settings |= {"commitLogPreallocateBytes": 1 << 20, "sendThroughFollowers": "true"}
    return configured.running_brokers(settings, share_name_servers)


@pytest.fixture
def group():
    with running(sendThroughFollowersTopics="clicks;logs-*") as group:
        create(group, "clicks")
        await_names(group, "clicks", 3)
        yield group


def leader(group):
    return group.all_nodes[group.await_leader()]


def create(group, topic, **fields):
    remoting.create_topic(leader(group)["address"], topic, 4, **fields)


def ask_name_server(group, code, **fields):
    return json.loads(remoting.ask(f"127.0.0.1:{leader(group)['nameServerPort']}", code, fields)[1])


def route(group, topic):
    """Returns the brokers of a topic by name."""
    try:
        found = ask_name_server(group, remoting.GET_ROUTE, topic=topic, acceptStandardJsonOnly="true")
    except remoting.Failed:
        return {}
    return {broker["brokerName"]: broker for broker in found["brokerDatas"]}


def await_names(group, topic, count):
    e2e.await_that(f"{count} broker names of {topic}", TIMEOUT, lambda: len(route(group, topic)) == count)


def await_registrations(group):
    """Waits until all brokers have registered the changes so far."""
    create(group, "logs-last", attributes="+message.type=NORMAL")
    await_names(group, "logs-last", 3)


def test_topics_that_may_need_order_keep_their_queues_when_a_follower_stops(group):
    topics = {
        "untyped": {},
        "normal": {"attributes": "+message.type=NORMAL"},
        "logs-ordered": {"order": "true"},
        **{f"logs-{kind}": {"attributes": f"+message.type={kind}"} for kind in ("FIFO", "TRANSACTION", "MIXED")},
    }
    for topic, fields in topics.items():
        create(group, topic, **fields)
    await_registrations(group)
    expected = {topic: [BROKER] for topic in [*topics, "TBW102"]}
    assert {topic: list(route(group, topic)) for topic in expected} == expected
    group.kill(min(group.all_nodes.keys() - {group.await_leader()}))
    await_names(group, "clicks", 2)
    assert {topic: list(route(group, topic)) for topic in expected} == expected


def test_a_topic_loses_the_names_while_it_is_fifo(group):
    create(group, "clicks", attributes="+message.type=FIFO")
    await_registrations(group)
    await_names(group, "clicks", 1)
    await_names(group, "logs-last", 3)
    assert list(route(group, "clicks")) == [BROKER]
    create(group, "clicks", attributes="+message.type=NORMAL")
    await_names(group, "clicks", 3)


def test_transactions_commit_at_the_address_that_the_proxy_looks_up(group):
    for number, name in enumerate(route(group, "clicks")):
        # RocketMQ's proxy takes a broker name for a topic.
        address = route(group, name)[name]["brokerAddrs"]["0"]
        key = f"{number:032X}"
        properties = f"UNIQ_KEY\1{key}\2TRAN_MSG\1true\2PGROUP\1e2e\2"
        fields = remoting.send_fields("clicks", properties, sysFlag=PREPARED, bname=name)
        sent = remoting.ask(address, SEND, fields, b"half")[0]["extFields"]
        end = {
            "producerGroup": "e2e",
            "tranStateTableOffset": sent["queueOffset"],
            "commitLogOffset": int(sent["msgId"][-16:], 16),
            "commitOrRollback": COMMIT,
            "fromTransactionCheck": "false",
            "msgId": key,
            "bname": name,
        }
        remoting.ask(address, END_TRANSACTION, end)
    address = leader(group)["address"]
    e2e.await_that("three commits", TIMEOUT, lambda: remoting.queue_bounds(address, "clicks", 0)[1] == 3)


def test_tools_see_one_cluster(group):
    info, brokers = ask_name_server(group, CLUSTER_INFO), route(group, "clicks")
    assert info["clusterAddrTable"] == {CLUSTER: [BROKER]}
    # rocketmq-exporter fails on a broker of a route that is not in this table.
    assert info["brokerAddrTable"].keys() == brokers.keys()
    assert {broker["cluster"] for broker in [*info["brokerAddrTable"].values(), *brokers.values()]} == {CLUSTER}
    for code in (ALL_TOPICS, SYSTEM_TOPICS):
        assert [topic for topic in ask_name_server(group, code)["topicList"] if "@" in topic] == []
    command = [e2e.binary(), "cluster", "list", "-n", group.name_server()]
    listed = subprocess.check_output(command, text=True, timeout=TIMEOUT)
    assert BROKER in listed
    assert "@" not in listed


def test_without_a_list_there_are_no_names_and_the_log_says_why():
    with running() as group:
        log = group.log_of("n1")
        e2e.await_that("the warning", TIMEOUT, lambda: "sendThroughFollowers has no effect" in log.read_text())
        create(group, "clicks")
        await_names(group, "clicks", 1)
        assert list(ask_name_server(group, CLUSTER_INFO)["brokerAddrTable"]) == [BROKER]
