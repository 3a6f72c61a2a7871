"""Users in the log: revocation, rotation, restarts and audit mode. And the accounts of plain_acl.yml."""

import json
import signal
import socket
import subprocess
import threading

import pytest

import cluster as e2e
import configured
import remoting
from configured import ROOT, SECURED
from remoting import NO_PERMISSION, Connection

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("users")]

SEND, PULL, SET_CONFIG, GET_CONFIG, HEARTBEAT, CHECK, REPLY, PUSH_REPLY, POP = 10, 11, 25, 26, 34, 39, 324, 326, 200050
NOT_AVAILABLE = 14
SECRET = "never-to-be-shown"


@pytest.fixture(scope="module")
def group():
    settings = {**SECURED, "transactionTimeOut": 100, "transactionCheckInterval": 200}
    # An election ends waiting pops, and a disk that other tests stall must not cause one.
    settings |= {"raftElectionTimeoutMinMs": 3000, "raftElectionTimeoutMaxMs": 4000}
    with configured.running_brokers(settings) as brokers:
        yield brokers


def address(brokers, leads=True):
    leader = brokers.await_leader()
    return next(node["address"] for name, node in brokers.all_nodes.items() if (name == leader) == leads)


def application(brokers, name):
    """Creates a user, and a topic and a group of its name that it may use."""
    at = address(brokers)
    remoting.create_topic(at, name, 1, ROOT)
    remoting.create_group(at, name, credentials=ROOT)
    user = remoting.create_user(
        at, name, SECRET, {f"Topic:{name}": "Pub,Sub", f"Group:{name}": "Sub"}, credentials=ROOT
    )
    brokers.await_all_equal()
    return user


def code_of(at, credentials, code, fields, body=b""):
    with Connection(at, 10, credentials) as connection:
        return connection.call(code, fields, body)[0]["code"]


def send(at, credentials, topic):
    return code_of(at, credentials, SEND, remoting.send_fields(topic, ""), b"m")


def long_poll(name):
    """The fields of a pull and of a pop."""
    queue = {"consumerGroup": name, "topic": name, "queueId": 0, "maxMsgNums": 1}
    pull = {"queueOffset": 0, "sysFlag": 6, "subscription": "*", "suspendTimeoutMillis": 30_000}
    return {**queue, **pull, "pollTime": 30_000, "invisibleTime": 30_000, "initMode": 0}


def beat(connection, client, **groups):
    assert connection.call(HEARTBEAT, {}, json.dumps({"clientID": client, **groups}).encode())[0]["code"] == 0


REVOCATIONS = {
    "deleted": lambda at, name: remoting.delete_user(at, name, credentials=ROOT),
    "disabled": lambda at, name: remoting.update_user(at, name, {"userStatus": "disable"}, credentials=ROOT),
    "rekeyed": lambda at, name: remoting.update_user(at, name, {"password": "other"}, credentials=ROOT),
    "denied": lambda at, name: remoting.grant(at, name, {f"Topic:{name}": "Sub"}, "Deny", credentials=ROOT),
}


@pytest.mark.parametrize("name", REVOCATIONS)
def test_a_revoked_user_loses_its_long_polls_and_sessions(group, name):
    user = application(group, name)
    consumer = {"groupName": name, "subscriptionDataSet": [{"topic": name, "subString": "*"}]}
    waiting = []
    for leads, code in ((True, PULL), (False, PULL), (True, POP)):
        connection = Connection(address(group, leads), 10, user)
        connection.write(code, long_poll(name))
        beat(connection, f"{leads}{code}", consumerDataSet=[consumer])
        waiting.append(connection)
    REVOCATIONS[name](address(group), name)
    assert send(address(group), ROOT, name) == 0
    for connection in waiting:
        answers = []
        # Until the broker closes the connection.
        while connection.socket.recv(1, socket.MSG_PEEK):
            header, body = connection.read()
            answers += [(header["code"], body)] if header["flag"] & 1 else []
        assert answers == [(NO_PERMISSION, b"")]


def test_a_client_keeps_its_connection_through_a_rotation(group):
    old, new, at = application(group, "rotating"), ("rotating", "second"), address(group)
    with Connection(at, 10, old) as client:
        beat(client, "c")
        remoting.update_user(at, "rotating", {"password": new[1], "retainPassword": True}, credentials=ROOT)
        assert [send(at, user, "rotating") for user in (old, new)] == [0, 0]
        client.credentials = new
        beat(client, "c")
        remoting.update_user(at, "rotating", {"discardOldPassword": True}, credentials=ROOT)
        assert [send(at, user, "rotating") for user in (old, new)] == [NO_PERMISSION, 0]
        header, _ = client.call(PULL, {**long_poll("rotating"), "queueOffset": 3, "suspendTimeoutMillis": 500})
        assert header["code"] == 19


def test_checks_and_replies_reach_no_other_user_that_claims_the_same_names(group):
    owner, other = (Connection(address(group), 10, application(group, name)) for name in ("owner", "other"))
    for connection in (owner, other):
        beat(connection, "same-id", producerDataSet=[{"groupName": "shared"}])
    half = remoting.send_fields("owner", "TRAN_MSG\1true\2PGROUP\1shared\2UNIQ_KEY\1k\2", sysFlag=4)
    assert owner.call(SEND, half, b"private")[0]["code"] == 0
    with Connection(address(group), 10, ROOT) as replier:
        replier.write(REPLY, remoting.send_fields("owner", "REPLY_TO_CLIENT\1same-id\2"), b"private")
        assert {owner.read()[0]["code"] for _ in range(4)} == {CHECK, PUSH_REPLY}
    other.write(GET_CONFIG, {})
    assert other.read()[0]["code"] == NO_PERMISSION


def test_a_go_consumer_that_is_refused_its_offset_is_not_told_to_start_at_the_end(group):
    queue = {"consumerGroup": "not-granted", "topic": "backlog", "queueId": 0}
    with Connection(address(group), 10, application(group, "backlog")) as consumer:
        codes = []
        for code in (remoting.GET_MAX_OFFSET, remoting.QUERY_CONSUMER_OFFSET, remoting.GET_MAX_OFFSET):
            consumer.write(code, queue, language="GO")
            codes.append(consumer.answer()[0]["code"])
    assert codes == [0, NO_PERMISSION, NO_PERMISSION]


def test_cloning_all_offsets_takes_the_right_on_each_topic(group):
    user, at = application(group, "cloned"), address(group)
    remoting.commit_offset(at, "cloned", "cloned", 0, 0, credentials=user)
    for rights, expected in (({"Group:*": "All"}, NO_PERMISSION), ({"Topic:cloned": "Update"}, 0)):
        remoting.grant(at, "cloned", rights, credentials=ROOT)
        assert code_of(at, user, 314, {"srcGroup": "cloned", "destGroup": "clone"}) == expected


def test_only_a_super_user_changes_super_users_and_security_keys(group):
    at = address(group)
    admin = remoting.create_user(at, "admin", SECRET, {"*": "All"}, credentials=ROOT)
    remoting.create_user(at, "boss", SECRET, user_type="Super", credentials=ROOT)
    for name, change in (("admin", {"userType": "Super"}), ("boss", {"password": SECRET}), ("boss", {"password": "x"})):
        with pytest.raises(remoting.Failed, match="super user"):
            remoting.update_user(at, name, change, credentials=admin)
    assert code_of(at, admin, SET_CONFIG, {}, b"authAuditOnly=true") == NO_PERMISSION
    assert code_of(at, admin, SET_CONFIG, {}, b"traceOn=true") == 0
    with pytest.raises(remoting.Failed, match="files define this user"):
        remoting.delete_user(at, ROOT[0], credentials=ROOT)


def test_a_member_that_missed_a_revocation_serves_nobody_until_it_has_caught_up(group):
    gone, kept = application(group, "gone"), application(group, "kept")
    assert [send(address(group), user, user[0]) for user in (gone, kept)] == [0, 0]
    group.await_all_equal()
    *others, late = sorted(group.all_nodes, key=lambda name: name != group.await_leader())
    group.end([late], signal.SIGTERM)
    remoting.delete_user(address(group), "gone", credentials=ROOT)
    group.end(others, signal.SIGTERM)
    group.restart(late)
    at = group.all_nodes[late]["address"]
    e2e.await_that("the late member", 30, lambda: group.status(late))
    alone = code_of(at, gone, PULL, long_poll("gone"))
    for name in others:
        group.restart(name)
    group.await_ready()
    assert alone == NOT_AVAILABLE
    assert [code_of(at, user, PULL, long_poll(user[0])) for user in (gone, kept)] == [NO_PERMISSION, 0]


def test_audit_mode_counts_what_it_serves_and_nothing_shows_a_secret():
    first = json.dumps({"username": "first", "password": SECRET})
    with configured.running_brokers(
        {**SECURED, "authAuditOnly": "true", "initAuthenticationUser": first}, count=1
    ) as one:
        user, at = application(one, "T"), address(one)
        attempts = [(None, "T"), (("T", "wrong"), "T"), ((SECRET, "T"), "T"), (user, "BenchmarkTest")]
        assert [send(at, *attempt) for attempt in attempts] == [0] * 4
        assert {series: value for series, value in one.metrics("n1") if 'enforced="false"' in series} == {
            f'raftmq_auth_refusals_total{{client="127.0.0.1",enforced="false",reason="{reason}",user="{name}"}}': 1
            for name, reason in (
                ("", "no_credentials"),
                ("T", "wrong_secret"),
                ("", "unknown_user"),
                ("T", "no_permission"),
            )
        }
        with pytest.raises(remoting.Failed, match="answer 16 "):
            remoting.create_user(at, "intruder", "x")
        with pytest.raises(remoting.Failed, match="last super user"):
            remoting.delete_user(at, "first", credentials=ROOT)
        prepared = Connection(at, 10)
        beat(prepared, "c")
        prepared.credentials = user
        beat(prepared, "c")
        shown = [remoting.ask(at, code, credentials=ROOT)[1].decode() for code in (GET_CONFIG, remoting.LIST_USERS)]
        assert (
            code_of(at, ("first", SECRET), SET_CONFIG, {}, b"authAuditOnly=false\ninitAuthenticationUser=******") == 0
        )
        assert first in (one.folder / "n1.conf").read_text()
        assert [send(at, *attempt) for attempt in attempts] == [NO_PERMISSION] * 4
        beat(prepared, "c")
        shown += [str(one.metrics("n1")), str(one.status("n1"))]
        one.stop()
        for command in (["broker", "-p", "-c", one.folder / "n1.conf"], ["log", "dump", one.data / "n1/store"]):
            shown.append(subprocess.check_output([e2e.binary(), *command], text=True, stderr=subprocess.STDOUT))
        log = one.log_of("n1").read_text()
        for line in (
            "access would be refused",
            "no_permission: Pub on Topic:BenchmarkTest",
            "+Allow Pub,Sub on Topic:T",
        ):
            assert line in log
        assert [text for text in [*shown, log] if SECRET in text or ROOT[1] in text] == []


def test_plain_acl_is_reloaded_survives_a_mistake_and_migrates(tmp_path):
    file, shop = tmp_path / "plain_acl.yml", ("shop", SECRET)
    accounts = f"accounts:\n- accessKey: shop\n  secretKey: {SECRET}\n  topicPerms: [BenchmarkTest=PUB]\n"
    file.write_text(accounts + "globalWhiteRemoteAddresses: [127.0.0.*]\n")
    settings = {**SECURED, "aclEnable": "true", "plainAclPath": file, "migrateAuthFromV1Enabled": "true"}
    with configured.running_brokers(settings, count=1) as one:
        at = address(one)
        assert send(at, None, "BenchmarkTest") == 0
        assert code_of(at, None, SET_CONFIG, {}, b"traceOn=true") == NO_PERMISSION
        file.write_text(accounts)
        e2e.await_that("the reload", 10, lambda: send(at, None, "BenchmarkTest") == NO_PERMISSION)
        file.write_text(accounts.replace("PUB", "WRITE"))
        e2e.await_that("the warning", 10, lambda: f"{file}: account 1: a right must be" in one.log_of("n1").read_text())
        assert (send(at, shop, "BenchmarkTest"), one.metric("n1", "raftmq_auth_files_invalid")) == (0, 1)
        one.stop()
        one.settings = SECURED
        one.start()
        assert [send(at, shop, topic) for topic in ("BenchmarkTest", "E2eCluster")] == [0, NO_PERMISSION]


def test_a_change_outlasts_a_short_stall_of_the_followers():
    """The stall is longer than one round of confirming the leader, and shorter than the election timeout."""
    patient = {"raftElectionTimeoutMinMs": 3000, "raftElectionTimeoutMaxMs": 4000, "flushDiskType": "ASYNC_FLUSH"}
    with configured.running_brokers({**SECURED, **patient}) as brokers:
        at, followers = address(brokers), set(brokers.all_nodes) - {brokers.await_leader()}
        brokers.signal(followers, signal.SIGSTOP)
        resumption = threading.Timer(0.7, brokers.signal, (followers, signal.SIGCONT))
        resumption.start()
        try:
            user = remoting.create_user(at, "patient", SECRET, {"Cluster:*": "Get"}, credentials=ROOT)
        finally:
            resumption.join()
        assert code_of(at, user, GET_CONFIG, {}) == remoting.SUCCESS
