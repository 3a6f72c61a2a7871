"""TLS on the ports of brokers: modes, client certificates, reloads, outgoing calls and port keepers."""

import contextlib
import http.client
import json
import shutil
import socket
import ssl
import struct
import subprocess
import time
import uuid

import grpc
import pytest

import cluster as e2e
import configured
import remoting
from certificates import Authority, Pair
from support.admin import generated_modules

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("tls")]

UPDATE_CONFIG, GET_CONFIG, CLUSTER_INFO, UPDATE_NAMESRV_CONFIG, RELAY = 25, 26, 106, 318, 0x5262
CLOSED = (ConnectionError, ssl.SSLError, remoting.Failed)
PATIENCE = 30
PASSWORD = "password-of-the-key"
ANY_SERVER = remoting.tls_context()
ROOT = configured.ROOT
# A loopback address at which no member runs.
CLIENT = "127.0.0.7"


def local(port):
    return f"127.0.0.1:{port}"


def files(pair, side="server"):
    return {f"tls.{side}.certPath": pair.cert, f"tls.{side}.keyPath": pair.key}


def registered(name_server, tls):
    _, body = remoting.ask(name_server, CLUSTER_INFO, tls=tls)
    return body.count(b"127.0.0.")


def http_get(address, path, tls=None):
    host, port = remoting.split(address)
    kind, options = (http.client.HTTPSConnection, {"context": tls}) if tls else (http.client.HTTPConnection, {})
    with contextlib.closing(kind(host, port, timeout=PATIENCE, **options)) as connection:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


def change(address, text, tls, code=UPDATE_CONFIG):
    remoting.ask(address, code, body=text.encode(), timeout=PATIENCE, credentials=ROOT, tls=tls)


def metric(brokers, series):
    return dict(brokers.metrics("n1"))[f"raftmq_tls_{series}"]


@contextlib.contextmanager
def prepared(settings, count=1, kind=configured.Brokers):
    """Yields brokers that do not run yet, and stops them in any case."""
    with e2e.temporary_folder() as folder:
        brokers = kind(folder, settings, count)
        try:
            yield brokers
        finally:
            brokers.stop()


class Group(configured.Brokers):
    """Brokers that register at the name server of n1. The port keeper of n3 relays to n1."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.external_port, self.access_port = configured.free_ports(2)
        port = remoting.split(self.all_nodes["n1"]["address"])[1]
        self.leader_port, self.kept = port - 1, f"127.0.0.3:{port - 1}"
        # Keepers need members that have the same ports.
        for number, node in enumerate(self.all_nodes.values(), 1):
            node["address"] = f"127.0.0.{number}:{port}"

    def properties(self, name):
        host = remoting.split(self.all_nodes[name]["address"])[0]
        own = {
            "bindAddress": host,
            "brokerIP1": host,
            "raftBindAddress": "127.0.0.1",
            "httpBindAddress": "127.0.0.1",
            "leaderPort": self.leader_port,
            "remotingListenPort": self.access_port,
            "portKeeper": self.folder / f"{name}.keeper",
            "externalListeners": f"outside:{self.external_port}={host}:{self.external_port}",
            "namesrvAddr": self.name_server(),
            **files(self.pairs[name]),
        }
        return super().properties(name) + "".join(f"{key}={value}\n" for key, value in own.items())


@pytest.fixture(scope="module")
def ca(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def group(ca):
    """Three brokers that enforce TLS with client certificates."""
    settings = {
        **configured.SECURED,
        "authAuditOnly": "true",
        "tls.server.keyPassword": PASSWORD,
        "tls.server.mode": "enforcing",
        "tls.server.need.client.auth": "require",
        "tls.server.trustCertPath": ca.cert,
        "tls.client.trustCertPath": ca.cert,
    }
    with prepared(settings, 3, Group) as brokers:
        brokers.pairs = {name: ca.issue(name).encrypted(PASSWORD) for name in brokers.all_nodes}
        brokers.client = ca.issue("client", [], usages="clientAuth")
        brokers.tls = ca.context(brokers.client)
        brokers.n1 = brokers.all_nodes["n1"]
        command = [e2e.binary(), "port-keeper", "--socket", brokers.folder / "n3.keeper", "--relay-to", "127.0.0.1"]
        # As on Kubernetes, its own machine is among the members.
        command += ["--relay-to", "127.0.0.3"]
        with subprocess.Popen(command, preexec_fn=e2e.end_with_parent) as keeper:
            try:
                e2e.await_that("the port keeper", PATIENCE, (brokers.folder / "n3.keeper").exists)
                brokers.start()
                # The other tests run beside these handshakes, and while their deadline passes.
                ports = brokers.n1["address"], brokers.n1["httpAddress"], brokers.name_server()
                brokers.stalled = [remoting.connect(remoting.split(port), PATIENCE) for port in ports]
                for stream in brokers.stalled:
                    stream.sendall(b"\x16\x03\x01")
                yield brokers
            finally:
                keeper.terminate()


def send_and_pull(connection, body=b"x"):
    """Returns the stored record of a new message."""
    topic = uuid.uuid4().hex
    assert connection.call(remoting.SEND_MESSAGE, remoting.send_fields(topic, ""), body)[0]["code"] == 0
    return e2e.await_that("the message", PATIENCE, lambda: remoting.pull(connection, topic, 0, 0)[1])


def test_every_port_serves_tls_and_refuses_plain_text(group):
    main = remoting.split(group.n1["address"])[1]
    ports = dict.fromkeys([main, main - 2, group.leader_port, group.external_port], GET_CONFIG)
    before = metric(group, 'refusals_total{reason="plain_text"}')
    for port, code in {**ports, group.n1["nameServerPort"]: CLUSTER_INFO}.items():
        assert remoting.ask(local(port), code, tls=group.tls)[1]
        with pytest.raises(CLOSED):
            remoting.ask(local(port), code)
    assert metric(group, 'refusals_total{reason="plain_text"}') == before + 5


def test_enforcing_brokers_reach_their_own_name_server_and_that_of_a_member(group):
    e2e.await_that("three brokers in the routes", PATIENCE, lambda: registered(group.name_server(), group.tls) == 3)


def test_a_response_larger_than_the_buffers_arrives_whole(group):
    body = bytes(range(256)) * 15_000
    with From(CLIENT, group.all_nodes[group.await_leader()]["address"], group.tls) as connection:
        assert body in send_and_pull(connection, body)


def test_clients_without_a_valid_certificate_are_refused(group, ca):
    foreign = Authority(ca.folder, "other").issue("foreign")
    for pair in None, foreign, ca.issue("expired", days=-1), ca.issue("only-server", usages="serverAuth"):
        for address, code in (group.n1["address"], GET_CONFIG), (group.name_server(), CLUSTER_INFO):
            with pytest.raises(CLOSED):
                remoting.ask(address, code, tls=ca.context(pair))
        with pytest.raises(CLOSED):
            http_get(group.n1["httpAddress"], "/status", ca.context(pair))


def test_only_probes_and_metrics_stay_in_plain_text(group):
    address = group.n1["httpAddress"]
    for path in "/livez", "/readyz", "/metrics":
        assert http_get(address, path)[0] == http_get(address, path, group.tls)[0] == 200
    assert http_get(group.all_nodes[group.await_leader()]["httpAddress"], "/leader")[0] == 200
    for path in "/status", "/", "/unknown", "/livez/../status":
        assert http_get(address, path) == (403, "this port requires TLS (tls.server.mode=enforcing)\n")
    assert json.loads(http_get(address, "/status", group.tls)[1])["ready"]


def test_the_admin_service_negotiates_http2(group, ca, admin, admin_pb):
    address = group.n1["httpAddress"]
    pems = (path.read_bytes() for path in (ca.cert, group.client.key, group.client.cert))
    with grpc.secure_channel(address, grpc.ssl_channel_credentials(*pems), [("grpc.enable_http_proxy", 0)]) as channel:
        stub = generated_modules()[1].AdminStub(channel)
        assert "E2eBroker" in str(stub.GetStatus(admin_pb.GetStatusRequest(), timeout=PATIENCE))
    with pytest.raises(grpc.RpcError, match="requires TLS"):
        admin(address).GetStatus(admin_pb.GetStatusRequest(), timeout=PATIENCE)


def test_the_password_is_never_shown(group):
    printed = subprocess.check_output([e2e.binary(), "broker", "-c", group.folder / "n1.conf", "-p"])
    asked = remoting.ask(group.n1["address"], GET_CONFIG, tls=group.tls)[1]
    assert b"tls.server.keyPath" in printed and b"tls.server.keyPath" in asked
    assert PASSWORD.encode() not in printed + asked + group.log_of("n1").read_bytes()


class From(remoting.Connection):
    """A connection from a chosen loopback address, which may begin with the preamble of a port keeper."""

    def __init__(self, source, address, tls=None, preamble=None):
        self.socket = socket.create_connection(remoting.split(address), PATIENCE, (source, 0))
        self.credentials, self.opaque = None, 0
        if preamble is not None:
            assert "leads" in self.call(RELAY, preamble)[0]["extFields"]
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")

    def seen_as(self):
        """Returns the address that the broker stores as the born host."""
        return socket.inet_ntoa(*struct.unpack_from("4s", send_and_pull(self), 48))


def test_only_a_member_can_name_a_client(group):
    with From(CLIENT, group.n1["address"], group.tls, {"client": "127.0.0.8:1"}) as stranger:
        assert stranger.seen_as() == CLIENT
    with From("127.0.0.1", group.n1["address"], group.tls, {}) as through_old_keeper:
        through_old_keeper.call(RELAY, {"client": "127.0.0.8:1"})
        assert through_old_keeper.seen_as() == "127.0.0.1"


@pytest.fixture
def enforced(group):
    """Access control is enforced at n1."""
    change(group.n1["address"], "authAuditOnly=false", group.tls)
    yield
    change(group.n1["address"], "authAuditOnly=true", group.tls)


@pytest.mark.usefixtures("enforced")
def test_with_access_control_a_relay_without_a_credible_address_is_refused(group):
    for source, preamble in ("127.0.0.1", {}), (CLIENT, {"client": "127.0.0.8:1"}):
        with From(source, group.n1["address"]) as relay, pytest.raises(CLOSED):
            relay.call(RELAY, preamble)


@pytest.mark.usefixtures("enforced")
def test_tls_and_the_address_pass_through_a_port_keeper(group):
    root = {"credentials": ROOT, "tls": group.tls}
    user = remoting.create_user(group.n1["address"], "near", "secret-of-near", {}, **root)
    remoting.grant(group.n1["address"], "near", {"Cluster:*": "Get"}, source_ips=[CLIENT], **root)

    def answer_to(source, address=group.kept):
        with From(source, address, group.tls) as client:
            client.credentials = user
            client.call(RELAY, {"client": f"{CLIENT}:1"})
            return client.call(GET_CONFIG, {})[0]["code"]

    group.kill("n3")
    try:
        e2e.await_that("access from the allowed address", PATIENCE, lambda: answer_to(CLIENT) == 0)
        assert answer_to("127.0.0.8") == remoting.NO_PERMISSION
        access_port = f"127.0.0.3:{group.access_port}"
        assert [answer_to(source, access_port) for source in (CLIENT, "127.0.0.8")] == [0, remoting.NO_PERMISSION]
        with remoting.Connection(group.kept, PATIENCE) as plain, pytest.raises(CLOSED):
            plain.call(GET_CONFIG, {})
    finally:
        group.restart("n3")
        group.await_ready()


def test_the_mode_changes_at_run_time(admin, admin_pb):
    with configured.running_brokers({**configured.SECURED, "authAuditOnly": "true"}, count=1) as brokers:
        node, names = brokers.all_nodes["n1"], brokers.name_server()
        address = node["address"]
        e2e.await_that("the registration", PATIENCE, lambda: registered(names, None))
        assert "self-signed" not in brokers.log_of("n1").read_text()
        secure = remoting.Connection(address, PATIENCE, tls=ANY_SERVER)
        plain = [remoting.Connection(one, PATIENCE) for one in (address, names)]
        for connection in plain:
            connection.call(CLUSTER_INFO, {})
        statuses = admin(node["httpAddress"]).WatchStatus(admin_pb.WatchStatusRequest(), timeout=PATIENCE)
        next(statuses)
        assert metric(brokers, "plain_connections") >= 3

        change(address, "tls.server.mode=enforcing", ANY_SERVER)
        assert [connection.socket.recv(1) for connection in plain] == [b"", b""]
        with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
            list(statuses)
        assert metric(brokers, "plain_connections") == 0
        assert secure.call(GET_CONFIG, {})[0]["code"] == 0
        assert registered(names, ANY_SERVER)
        remoting.create_topic(address, "New", 1, tls=ANY_SERVER)
        e2e.await_that("a new route", PATIENCE, lambda: remoting.master(names, "New", tls=ANY_SERVER))
        with pytest.raises(remoting.Failed, match="may not be changed"):
            change(names, "tls.server.mode=disabled", ANY_SERVER, UPDATE_NAMESRV_CONFIG)

        change(address, "tls.server.mode=disabled", ANY_SERVER)
        e2e.await_that("plain text", PATIENCE, lambda: brokers.status("n1"))
        for port in address, names, node["httpAddress"]:
            with pytest.raises(CLOSED):
                remoting.Connection(port, tls=ANY_SERVER)


def test_a_pair_is_reloaded_only_when_it_is_whole_and_valid(ca, tmp_path):
    old, new, expired = ca.issue("old", days=10), ca.issue("new", days=50), ca.issue("late", days=-1)
    used = Pair(shutil.copy(old.cert, tmp_path), shutil.copy(old.key, tmp_path))
    with configured.running_brokers(files(used), count=1) as brokers:
        node = brokers.all_nodes["n1"]

        def shown():
            addresses = node["address"], node["httpAddress"], brokers.name_server()
            return {ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(remoting.split(one))) for one in addresses}

        def days_left():
            expiry = metric(brokers, 'certificate_expiry_timestamp_seconds{key="tls.server.certPath"}')
            return round((expiry - time.time()) / 86400)

        def await_failure(key, text):
            e2e.await_that(text, PATIENCE, lambda: text in brokers.log_of("n1").read_text())
            e2e.await_that("the metric", PATIENCE, lambda: metric(brokers, f'reload_failing{{key="{key}"}}'))
            assert (shown(), days_left()) == ({old.der()}, 10)

        with remoting.Connection(node["address"], tls=ca.context()) as earlier:
            shutil.copy(expired.cert, used.cert)
            await_failure("tls.server.keyPath", f"{used.key}: the key does not belong")
            shutil.copy(expired.key, used.key)
            await_failure("tls.server.certPath", f"{used.cert}: the new certificate has expired")
            shutil.copy(new.cert, used.cert)
            shutil.copy(new.key, used.key)
            e2e.await_that("the reload", PATIENCE, lambda: not brokers.metric("n1", "raftmq_tls_reload_failing"))
            assert (shown(), days_left()) == ({new.der()}, 50)
            assert earlier.call(GET_CONFIG, {})[0]["code"] == 0


def test_a_starting_broker_has_tls(ca):
    # With an empty folder it waits for the other members, whose ports do not answer.
    settings = {
        **files(ca.issue("starting")),
        "tls.server.mode": "enforcing",
    }
    with prepared(settings, 3) as brokers, contextlib.ExitStack() as stack:
        for name in "n2", "n3":
            stack.enter_context(socket.create_server(remoting.split(brokers.all_nodes[name]["raftAddress"])))
        brokers.restart("n1")
        address = brokers.all_nodes["n1"]["httpAddress"]
        e2e.await_that("the HTTP port", PATIENCE, lambda: e2e.http_get(address, "/livez"))
        assert http_get(address, "/status", ca.context())[1].startswith("starting for")
        assert http_get(address, "/status")[0] == 403
        trusted = grpc.ssl_channel_credentials(ca.cert.read_bytes())
        with grpc.secure_channel(address, trusted) as channel, pytest.raises(grpc.RpcError, match="broker is starting"):
            channel.unary_unary("/raftmq.admin.v1.Admin/GetStatus")(b"", timeout=PATIENCE)


def test_a_broker_verifies_its_name_servers(ca, tmp_path):
    bundle = tmp_path / "bundle.crt"
    bundle.write_text(Authority(tmp_path, "other").cert.read_text())
    # Its own broker registers too, although the certificate names no address and is not for clients.
    server = {
        **files(ca.issue("named", ["DNS:names.test"], usages="serverAuth")),
        "tls.server.need.client.auth": "require",
        "tls.server.trustCertPath": ca.cert,
        "tls.client.trustCertPath": ca.cert,
        "useTLS": "true",
    }
    with configured.running_brokers(server, count=1) as first:
        names = first.name_server()
        client = {"brokerName": "b", "namesrvAddr": names, "useTLS": "true", "tls.client.trustCertPath": ca.cert}
        with configured.running_brokers({**client, **files(ca.issue("caller"), "client")}, count=1) as second:
            log = second.log_of("n1")
            e2e.await_that("a wrong name", PATIENCE, lambda: "not valid for name" in log.read_text())
            second.kill("n1")
            second.settings |= {"tls.client.serverName": "names.test", "tls.client.trustCertPath": bundle}
            second.restart("n1")
            e2e.await_that("distrust", PATIENCE, lambda: "UnknownIssuer" in log.read_text())
            assert registered(names, None) < 2
            bundle.write_text(bundle.read_text() + ca.cert.read_text())
            e2e.await_that("both brokers", PATIENCE, lambda: registered(names, None) == 2)


def test_a_stalled_handshake_is_ended(group):
    assert [stream.recv(1) for stream in group.stalled] == [b""] * 3
