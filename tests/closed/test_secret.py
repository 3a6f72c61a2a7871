"""Where users are enforced, a broker without their secret gets nothing, and no change of the secret splits a group."""

import json
import signal

import pytest

import cluster as e2e
import configured
import remoting
from closed.machines import HERE, THERE, await_success, command
from delivery import SOON
from support import rolls

pytestmark = pytest.mark.e2e

BODY, KEY = "order-4711", "innerClientAuthenticationCredentials"
USER = {
    "RAFTMQ_ACCESS_KEY": configured.ROOT[0],
    "RAFTMQ_SECRET_KEY": configured.ROOT[1],
    "RAFTMQ_NAMESRV": f"{HERE}:9876",
}
MASTER = {"brokerIP1": HERE, "embeddedNamesrvPort": 9876, "namesrvAddr": f"{HERE}:9876"}
SLAVE = {"brokerId": 1, "brokerRole": "SLAVE", "brokerIP1": THERE, "haMasterAddress": f"{HERE}:10912"}
GROUP = {
    "enableDLegerCommitLog": "true",
    "dLegerPeers": f"n0-{HERE}:40911;n1-{HERE}:40912;n2-{THERE}:40913",
    "namesrvAddr": f"{HERE}:9876",
}
GUESSED = configured.SECURED | {KEY: json.dumps({"accessKey": configured.ROOT[0], "secretKey": "guess"})}
REFUSAL = "has not proved the secret"


def fill():
    await_success("topic create T --queues 1", **USER)
    await_success(f"produce T --body {BODY}", **USER)


def is_agreed(folder):
    note = folder / "secret-agreed"
    return note.exists() and note.read_text() == "true"


def await_agreement(*folders):
    e2e.await_that("the agreement", SOON, lambda: all(map(is_agreed, folders)))


def stores(brokers):
    return [brokers.data / name / "store" for name in brokers.all_nodes]


def problems(brokers):
    return [one["reason"] for one in brokers.status(brokers.await_leader()).get("problems", [])]


@pytest.mark.parametrize("keys", [{}, GUESSED], ids=["none", "wrong"])
def test_a_slave_needs_the_secret(machines, keys):
    machines.start("master", **MASTER, **configured.SECURED)
    fill()
    await_agreement(machines.folder / "master")
    with machines.there():
        stranger = machines.start("stranger", **SLAVE, **keys)
        machines.await_line("stranger", REFUSAL)
        stranger.kill()
        stranger.wait()
        machines.start("slave", **SLAVE, **configured.SECURED)
    e2e.await_that("the copy", SOON, lambda: machines.has("slave", BODY))
    assert not machines.has("stranger", BODY)


def test_a_stranger_cannot_take_the_place_of_a_member_that_has_never_started(machines):
    machines.start("n0", dLegerSelfId="n0", **GROUP | MASTER, **configured.SECURED)
    machines.start("n1", dLegerSelfId="n1", listenPort=10921, brokerIP1=HERE, **GROUP, **configured.SECURED)
    fill()
    await_agreement(machines.folder / "n0", machines.folder / "n1")
    with machines.there():
        stranger = machines.start("stranger", dLegerSelfId="n2", brokerIP1=THERE, **GROUP)
        machines.await_line("stranger", REFUSAL)
        logs = [machines.folder / f"{name}.log" for name in ("n0", "n1")]
        e2e.await_that(
            "the leader to try", SOON, lambda: any(f"{THERE}:40913 {REFUSAL}" in one.read_text() for one in logs)
        )
        stranger.kill()
        stranger.wait()
        machines.start("n2", dLegerSelfId="n2", brokerIP1=THERE, **GROUP, **configured.SECURED)
    e2e.await_that("the copy", e2e.START_TIMEOUT, lambda: machines.has("n2", BODY))
    assert not machines.has("stranger", BODY)


def test_users_without_any_secret_form_no_group_and_take_no_slave(machines):
    users = {"authenticationEnabled": "true"}
    assert machines.start("n0", dLegerSelfId="n0", brokerIP1=HERE, **GROUP, **users).wait(e2e.START_TIMEOUT) == 1
    machines.await_line("n0", KEY)
    machines.start("master", **MASTER, **users)
    await_agreement(machines.folder / "master")
    with machines.there():
        machines.start("slave", **SLAVE)
    machines.await_line("slave", KEY)


def test_a_group_goes_from_open_to_enforced_and_back():
    with configured.running_brokers({}, configured.share_name_server) as brokers:

        def roll():
            for name in brokers.all_nodes:
                brokers.end([name], signal.SIGTERM)
                brokers.restart(name)
                brokers.await_ready()

        brokers.credentials, before = configured.ROOT, dict(brokers.settings)
        brokers.settings = before | configured.SECURED
        roll()
        await_agreement(*stores(brokers))
        brokers.settings |= {"authAuditOnly": "true"}
        roll()
        brokers.settings = before
        roll()
        e2e.await_that("the end of the agreement", SOON, lambda: not any(map(is_agreed, stores(brokers))))


def test_a_roll_from_the_last_release_and_a_rotation_lose_nothing(tmp_path, monkeypatch):
    inner = tmp_path / "inner.json"

    def set_secrets(secret, **other):
        (tmp_path / "new").write_text(json.dumps({"accessKey": "inner", "secretKey": secret, **other}))
        (tmp_path / "new").rename(inner)

    monkeypatch.setenv("RAFTMQ_ACCESS_KEY", configured.ROOT[0])
    monkeypatch.setenv("RAFTMQ_SECRET_KEY", configured.ROOT[1])
    set_secrets("first")
    settings = {
        "authenticationEnabled": "true",
        "innerClientCredentialsPath": inner,
        "initAuthenticationUser": json.dumps({"username": configured.ROOT[0], "password": configured.ROOT[1]}),
        "raftBindAddress": "0.0.0.0",
        "raftFeatureLevelMax": 21,
    }
    brokers = rolls.Rolled(tmp_path, rolls.earlier_broker(), settings)
    brokers.credentials = configured.ROOT
    try:
        brokers.start()
        load = e2e.Load(brokers, "rolled")

        def roll(name):
            brokers.roll(name)
            goal = load.acknowledged() + 50
            e2e.await_that("messages", e2e.CATCH_UP_TIMEOUT, lambda: load.acknowledged() > goal)

        with e2e.loads(load):
            for name in brokers.leader_last():
                assert problems(brokers) == []
                roll(name)
            e2e.await_that("the problem", SOON, lambda: problems(brokers) == ["RaftPortOpen"])
            del brokers.settings["raftFeatureLevelMax"]
            for node in brokers.all_nodes.values():
                remoting.ask(
                    node["address"], rolls.UPDATE_CONFIG, body=b"raftFeatureLevelMax=23", credentials=configured.ROOT
                )
            await_agreement(*stores(brokers))
            e2e.await_that("its end", SOON, lambda: not problems(brokers))
            steps = [
                ("first", {"alternateSecretKey": "second"}),
                ("second", {"alternateSecretKey": "first"}),
                ("second", {}),
            ]
            for name, (secret, other) in zip(brokers.all_nodes, steps, strict=True):
                set_secrets(secret, **other)
                brokers.are_old.add(name)
                roll(name)
            load.finish()
        checks = e2e.Checks()
        brokers.await_all_equal()
        e2e.check_topic(checks, brokers, load.topic, load.queues, load.acks(), ordered=True)
        assert not checks.failed
        assert not brokers.deaths
    finally:
        brokers.stop()


def test_init_protects_the_metrics(tmp_path):
    assert command(f"init {HERE} --to {tmp_path}/cluster").returncode == 0
    assert "metricsAuthenticationEnabled=true" in (tmp_path / f"cluster/{HERE}/broker.conf").read_text()
