"""Mutual TLS on the Raft port, and the commands that make its certificates."""

import contextlib
import json
import signal
import ssl
import struct

import pytest

import cluster as e2e
import configured
import log_files
import remoting
from certificates import Authority, openssl
from peer_tls import CALM, GROUP, TIMEOUT, CertifiedBrokers, raftmq
from support.rolls import LEVEL_MAX

HELLO, HELLO_RESULT = 1, 2
# The tests dial n1, which is node 2, as node 9.
OURS = "raftmq://E2eCluster/E2eBroker"
ENFORCING = {"raftTlsMode": "enforcing"}


@contextlib.contextmanager
def certified(settings, count=3):
    with e2e.temporary_folder() as folder:
        brokers = CertifiedBrokers(folder, settings, count)
        try:
            yield brokers
        finally:
            brokers.stop()


@pytest.fixture(scope="module")
def group():
    """Enforcing brokers that also trust `group.authority`, which signs anything."""
    with certified({**CALM, **ENFORCING}) as brokers:
        brokers.authority = Authority(brokers.folder / "authority")
        brokers.trust(brokers.ca, brokers.authority.folder)
        brokers.start()
        yield brokers


def context_of(pair=None, protocols=("raftmq-peer",)):
    context = remoting.tls_context(None, pair and pair.cert, pair and pair.key)
    context.set_alpn_protocols(protocols)
    return context


def greet(group, tls, **other):
    """Returns a connection whose hello n1 has accepted, or None if it gets no answer."""
    hello = {"version": 1, "cluster": "E2eCluster", "group": "E2eBroker", "from": 9, "to": 2, "channel": "control"}
    vouched = json.dumps({**hello, "level": LEVEL_MAX, **other}).encode().removesuffix(b"}")
    body = vouched + b',"checksum":"%08x"}' % log_files.crc32c(vouched)
    try:
        connection = remoting.Connection(group.all_nodes["n1"]["raftAddress"], TIMEOUT, tls=tls).socket
        connection.sendall(struct.pack(">IB", len(body) + 1, HELLO) + body)
        answer = connection.recv(4096)
    except (ssl.SSLError, ConnectionError):
        return None
    if not answer:
        return None
    assert (answer[4], json.loads(answer[5:])["refusal"]) == (HELLO_RESULT, "")
    return connection


def assert_refused(group, tls, cause):
    before = group.metric("n1", "raftmq_raft_tls_refusals_total")
    assert not greet(group, tls)
    group.await_line("n1", f"refused a connection to the Raft port: {cause}")
    assert group.metric("n1", "raftmq_raft_tls_refusals_total") > before


def as_node(group, node, **options):
    return context_of(group.authority.issue("peer", [f"URI:{OURS}/{node}"], **options))


@pytest.mark.e2e
def test_only_a_certificate_for_the_claimed_node_opens_the_port(group, tmp_path):
    assert greet(group, as_node(group, 9))
    assert greet(group, as_node(group, "*"))
    assert_refused(group, None, "it is plain text")
    assert_refused(group, context_of(), "it has no certificate")
    assert_refused(group, as_node(group, 9, days=-1), "the certificate has expired")
    assert_refused(group, as_node(group, 9, usages="serverAuth"), "the certificate needs the key usages")
    assert_refused(group, context_of(group.authority.issue("client")), "the certificate lacks the URI")
    foreign, own = (ca.issue("peer", [f"URI:{OURS}/9"]) for ca in (Authority(tmp_path), group.authority))
    assert_refused(group, context_of(foreign), "the certificate is not from a CA in raftTlsTrustCertPath")
    assert_refused(group, context_of(own, protocols=()), "it does not speak the protocol")
    for name in ("raftmq://Other/E2eBroker/9", "raftmq://E2eCluster/Other/*", f"{OURS}/3"):
        pair = group.authority.issue("peer", [f"URI:{name}"])
        assert_refused(group, context_of(pair), f"the certificate is for {name}, not for {OURS}/")
    assert not any(greet(group, None) for _ in range(50))
    assert group.log_of("n1").read_text().count("it is plain text") < 10


@pytest.mark.e2e
def test_a_visit_under_another_id_gets_its_answer_and_nothing_else(group):
    other = as_node(group, 3)
    assert greet(group, other, to=0).recv(1) == b""
    assert not greet(group, other, to=0, channel="forward")
    assert not greet(group, other, to=0, address="127.0.0.1:1")


@pytest.mark.e2e
def test_silent_connections_do_not_keep_a_member_out(group):
    member = as_node(group, 9)
    with contextlib.ExitStack() as stack:
        for _ in range(300):
            stack.enter_context(remoting.Connection(group.all_nodes["n1"]["raftAddress"]))
        assert greet(group, member)


@pytest.mark.e2e
def test_a_large_message_passes_through_every_member(group):
    for number, address in enumerate(group.addresses()):
        client = remoting.Client([address], timeout=TIMEOUT)
        assert client.try_send("large", 0, f"{number:032X}", bytes(1 << 20))["code"] == 0
    group.await_all_equal()
    group.await_only("tls")


@pytest.mark.e2e
def test_a_stopped_member_uses_tls_for_its_tools_and_its_repair(group):
    remoting.create_topic(group.addresses()[0], "repaired", 1)
    group.await_all_equal()
    group.end(["n3"], signal.SIGTERM)
    config = ("-c", group.folder / "n3.conf")
    assert raftmq("doctor", *config, check=False).stdout.count("answers with TLS") == 2
    recover = raftmq("recover", *config, "--only-survivor", "--accept-loss", check=False)
    assert "a majority of this group runs without this broker" in recover.stderr
    of_another = [f"--set={key}={path}" for key, path in group.files("n2").items()]
    cause = f"n2.crt: the certificate is for {OURS}/3, not for {OURS}/4"
    assert cause in raftmq("broker", *config, *of_another, check=False).stderr
    assert cause in raftmq("doctor", *config, *of_another, check=False).stdout
    log = log_files.Log(group.all_nodes["n3"]["dataDir"])
    base, address, _ = log.entries()[-2]
    log.flip(base, address + 8)
    group.restart("n3")
    group.await_line("n3", "repaired a damaged range")
    group.await_all_equal()


@pytest.mark.e2e
def test_a_wrong_certificate_does_not_replace_the_right_one(group):
    group.issue(group.ca, "n1", *GROUP, "--node", "n7")
    group.await_line("n1", f"n1.crt: the certificate is for {OURS}/8, not for {OURS}/2")
    assert f"{OURS}/2".encode() in greet(group, as_node(group, 9)).getpeercert(binary_form=True)
    group.issue(group.ca, "n1", *GROUP, "--node", "n1")


@pytest.mark.e2e
def test_a_slave_joins_its_master():
    with certified({**ENFORCING, "enableDLegerCommitLog": "false"}, count=2) as pair:
        for name, node in pair.all_nodes.items():
            pair.issue(pair.ca, name, *GROUP)
            pair.own_settings[name]["haListenPort"] = remoting.split(node["raftAddress"])[1]
        master = pair.all_nodes["n1"]
        pair.own_settings["n2"].update(brokerRole="SLAVE", brokerId=1, haMasterAddress=master["raftAddress"])
        pair.start()
        remoting.Client([master["address"]]).send("copied", 0, "0" * 32)
        pair.await_all_equal()
        pair.await_only("tls")


@pytest.mark.e2e
@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("raftTlsMode=enforcing", "needs a broker that starts with raftTlsCertPath"),
        ("raftTlsMode=enforce", "disabled, permissive or enforcing"),
        ("raftTlsKeyPath=a.key", "also needs raftTlsCertPath, raftTlsTrustCertPath"),
    ],
)
def test_a_mistake_never_starts_an_open_port(tmp_path, line, cause):
    path = tmp_path / "broker.conf"
    path.write_text(configured.Brokers(tmp_path, {}, 1).properties("n1") + line)
    for options in ((), ("--follow-files",)):
        assert cause in raftmq("broker", "-c", path, *options, check=False).stderr


@pytest.mark.e2e
def test_a_missing_certificate_ends_the_start(tmp_path):
    files = {f"raftTls{kind}Path": tmp_path / "missing.pem" for kind in ("Cert", "Key", "TrustCert")}
    settings = {**configured.SECURED, **files, "raftTlsMode": "permissive"}
    path = tmp_path / "broker.conf"
    path.write_text(configured.Brokers(tmp_path, settings, 1).properties("n1"))
    log = raftmq("broker", "-c", path, check=False).stderr
    assert "missing.pem: read raftTlsCertPath" in log


@pytest.mark.e2e
def test_the_commands_make_private_keys_and_overwrite_nothing(tmp_path):
    def refusal(*arguments):
        before = {path: path.read_bytes() for path in tmp_path.iterdir()}
        done = raftmq("tls", *arguments, "--dir", tmp_path, check=False)
        assert done.returncode != 0
        assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before
        return done.stderr

    assert "make it with `raftmq tls ca`" in refusal("issue", "a")
    raftmq("tls", "ca", "--dir", tmp_path)
    raftmq("tls", "issue", "a", "--dir", tmp_path, *GROUP, "--host", "mq.test", "--host", "127.0.0.1")
    assert [path.stat().st_mode & 0o777 for path in tmp_path.glob("*.key")] == [0o600, 0o600]
    for purpose in ("sslserver", "sslclient"):
        checks = ("-x509_strict", "-purpose", purpose, "-verify_hostname", "mq.test", "-verify_ip", "127.0.0.1")
        openssl("verify", *checks, "-CAfile", tmp_path / "ca.crt", tmp_path / "a.crt")
    assert "ca.crt exists" in refusal("ca")
    (tmp_path / "a.crt").unlink()
    assert "a.key exists" in refusal("issue", "a")
    assert "neither a host name nor an IP address" in refusal("issue", "b", "--host", "mq.test:10911")
    assert "ca.crt: the CA expires before" in refusal("issue", "b", "--days", "4000")
    (tmp_path / "a.key").replace(tmp_path / "ca.key")
    assert "ca.key: the key does not belong" in refusal("issue", "b")


@pytest.mark.release
def test_modes_and_ca_change_without_an_election_or_a_retry():
    with certified(CALM) as group:
        group.start()
        term = group.status(group.await_leader())["term"]
        remoting.create_topic(group.addresses()[0], "probed", 1)
        senders = [remoting.Prober([address], "probed") for address in group.addresses()]
        try:
            for sender in senders:
                sender.start()
            change_everything(group)
        finally:
            for sender in senders:
                sender.stop()
        assert [(bool(sender.acks), sender.vain) for sender in senders] == [(True, [])] * 3
        assert group.status(group.await_leader())["term"] == term


def change_everything(group):
    group.await_only("plain")
    plain = greet(group, None)
    group.change("raftTlsMode", "permissive")
    # At once, while its links are still plain.
    group.change("raftTlsMode", "enforcing", group.await_leader(), "n1")
    group.await_only("tls")
    assert plain.recv(1) == b""
    group.change("raftTlsMode", "enforcing")
    new, group.authority = group.make_ca("new"), Authority(group.folder / "authority")
    group.trust(group.ca, new, group.authority.folder)
    group.await_files()
    expiring, distrusted = (greet(group, as_node(group, 9, days=days)) for days in (5 / 86400, 1))
    group.renew(new)
    group.await_files()
    assert expiring.recv(1) == b""
    group.trust(new)
    assert distrusted.recv(1) == b""
    group.change("raftTlsMode", "permissive")
    group.change("raftTlsMode", "disabled")
    group.await_only("plain")


@pytest.mark.bench
def test_a_dead_leader_is_replaced_before_the_election_timeout():
    with certified({**CALM, **ENFORCING}) as group:
        group.start()
        group.await_all_equal()
        group.kill(group.await_leader())
        group.await_line(group.await_leader(), "the leader's process is dead; starting an election")
