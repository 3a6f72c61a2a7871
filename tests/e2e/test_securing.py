"""Under traffic, an open cluster of the last release becomes fully secured, and then rotates everything.

Applications that get new settings are rolled as in production: the new ones start before the old ones stop.
"""

import json
import ssl
import subprocess

import pytest

import cluster as e2e
import configured
import remoting
from peer_tls import CALM, TIMEOUT, CertifiedBrokers, replace
from support.rolls import earlier_broker

pytestmark = pytest.mark.upgrade

TOPIC = "orders"
UPDATE_NAMESRV_CONFIG = 318
# Sends of each application between two steps.
MESSAGES = 30


class Cluster(CertifiedBrokers):
    """Three brokers, each with a name server inside, and a name server of its own."""

    def __init__(self, folder):
        super().__init__(folder, dict(CALM))
        self.is_old, self.namesrv = True, None
        ports = configured.free_ports(1) + [node["nameServerPort"] for node in self.all_nodes.values()]
        self.name_servers = [f"127.0.0.1:{port}" for port in ports]
        self.settings["namesrvAddr"] = ";".join(self.name_servers)
        self.auth = {}

    def binary_of(self, _name):
        return earlier_broker() if self.is_old else e2e.binary()

    def renew(self, ca):
        super().renew(ca)
        self.issue(ca, "namesrv")

    def server_files(self, name):
        certificate, key = (self.folder / f"{name}.{kind}" for kind in ("crt", "key"))
        return {"tls.server.certPath": certificate, "tls.server.keyPath": key}

    def files(self, name):
        files = {**super().files(name), **self.server_files(name), "tls.client.trustCertPath": self.trust_file}
        return {} if self.is_old else files

    def set_inner_user(self, secret, **other):
        replace(self.folder / "inner.json", json.dumps({"accessKey": "inner", "secretKey": secret, **other}))
        self.credentials = ("inner", secret)

    def restart_namesrv(self):
        self.stop_namesrv()
        keys = {"bindAddress": "127.0.0.1", "listenPort": remoting.split(self.name_servers[0])[1]}
        keys["kvConfigPath"] = self.folder / "kv.json"
        if not self.is_old:
            keys.update(self.server_files("namesrv"), **self.auth)
        path = self.folder / "namesrv.conf"
        path.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        with self.log_of("namesrv").open("ab") as log:
            command = [self.binary_of("namesrv"), "namesrv", "-c", path]
            self.namesrv = subprocess.Popen(command, stdout=log, stderr=log, preexec_fn=e2e.end_with_parent)

    def stop_namesrv(self):
        if self.namesrv:
            self.namesrv.terminate()
            self.namesrv.wait(e2e.STOP_TIMEOUT)

    def admin(self):
        return {"credentials": self.credentials, "tls": self.tls}

    def change_everywhere(self, key, value):
        remoting.ask(self.name_servers[0], UPDATE_NAMESRV_CONFIG, {}, f"{key}={value}".encode(), **self.admin())
        self.change(key, value)

    def has_routes(self):
        leader = self.all_nodes[self.await_leader()]["address"]
        return all(remoting.master(server, TOPIC, tls=self.tls) == leader for server in self.name_servers)


class Producer(remoting.Prober):
    PAUSE = 0.02


class Applications:
    """A producer at each broker."""

    def __init__(self, cluster):
        self.cluster, self.running, self.all, self.security = cluster, [], [], {}

    def deploy(self, **security):
        self.security.update(security)
        new = [Producer(self.cluster.addresses(), TOPIC, first, **self.security) for first in range(3)]
        for producer in new:
            producer.start()
        self.stop()
        self.running, self.all = new, self.all + new
        self.go_on()

    def stop(self):
        for producer in self.running:
            producer.stop()

    def go_on(self):
        goals = {producer: len(producer.acks) + MESSAGES for producer in self.running}
        e2e.await_that("sends", TIMEOUT, lambda: all(one.failed or len(one.acks) > goals[one] for one in goals))
        assert not [reasons for producer in self.all for reasons in producer.failed]
        e2e.await_that("routes", TIMEOUT, self.cluster.has_routes)

    def retries(self):
        return [reason for producer in self.all for reason in producer.vain]


@pytest.fixture
def cluster():
    with e2e.temporary_folder() as folder:
        running = Cluster(folder)
        try:
            running.restart_namesrv()
            running.start()
            remoting.create_topic(running.addresses()[0], TOPIC, 1)
            yield running
        finally:
            running.stop()
            running.stop_namesrv()


def test_an_open_cluster_is_secured_and_rotates_without_a_failed_send(cluster):
    applications = Applications(cluster)
    try:
        applications.deploy()
        upgrade(cluster, applications)
        retries, term = applications.retries(), cluster.status(cluster.await_leader())["term"]
        for step in (add_user, enforce, rotate_certificates, rotate_secret, rotate_inner_secret):
            step(cluster, applications)
            applications.go_on()
            # Only a restart may cost a second attempt, or an election.
            assert applications.retries() == retries, step.__name__
            assert cluster.status(cluster.await_leader())["term"] == term, step.__name__
        cluster.bounce(cluster.await_leader())
        applications.go_on()
    finally:
        applications.stop()
    cluster.await_all_equal()
    acks = [ack for producer in applications.all for ack in producer.acks]
    with remoting.Connection(cluster.addresses()[0], **cluster.admin()) as connection:
        lost = [key for key, *place in acks if key.encode() not in remoting.pull(connection, TOPIC, *place)[1]]
    assert not lost
    assert not cluster.deaths
    assert not [log.name for log in cluster.folder.glob("*.log") if "-secret-" in log.read_text()]
    print(f"{len(acks)} sends, {len(applications.retries())} retries")


def codes(cluster, **security):
    """Returns the response codes that the brokers have for a send."""
    clients = [remoting.Client([address], **security) for address in cluster.addresses()]
    return {client.try_send(TOPIC, 0, "0" * 32)["code"] for client in clients}


def await_code(cluster, credentials, code):
    e2e.await_that(f"code {code}", TIMEOUT, lambda: codes(cluster, credentials=credentials, tls=cluster.tls) == {code})


def upgrade(cluster, applications):
    """The only restarts: the new release, with certificates, in permissive and audit mode."""
    cluster.is_old = False
    cluster.set_inner_user("inner-secret-1")
    cluster.auth = {"authenticationEnabled": "true", "authorizationEnabled": "true", "authAuditOnly": "true"}
    cluster.auth["innerClientCredentialsPath"] = cluster.folder / "inner.json"
    cluster.restart_namesrv()
    leader = cluster.await_leader()
    first, last = (name for name in cluster.all_nodes if name != leader)
    for name in (first, leader, last):
        cluster.own_settings[name].update(cluster.auth, raftTlsMode="permissive")
        cluster.bounce(name)
        applications.go_on()
    cluster.await_only("tls")


def add_user(cluster, applications):
    def refusals():
        return sum(cluster.metric(name, "raftmq_auth_refusals_total") for name in cluster.all_nodes)

    cluster.tls = remoting.tls_context(cluster.trust_file)
    rights = {f"Topic:{TOPIC}": "Pub"}
    shop = remoting.create_user(cluster.addresses()[0], "shop", "shop-secret-1", rights, **cluster.admin())
    applications.deploy(credentials=shop, tls=cluster.tls)
    audited = refusals()
    applications.go_on()
    assert refusals() == audited > 0


def enforce(cluster, _applications):
    assert codes(cluster) == {0}
    cluster.change("useTLS", "true")
    cluster.change("raftTlsMode", "enforcing")
    cluster.change_everywhere("tls.server.mode", "enforcing")
    cluster.change_everywhere("authAuditOnly", "false")
    assert codes(cluster, tls=cluster.tls) == {remoting.NO_PERMISSION}
    for address in cluster.addresses() + cluster.name_servers:
        with pytest.raises((OSError, remoting.Failed)), remoting.Connection(address) as plain:
            plain.call(remoting.GET_ROUTE, {"topic": TOPIC})


def rotate_certificates(cluster, applications):
    cluster.renew(cluster.ca)
    cluster.await_files()
    applications.go_on()
    new, outdated = cluster.make_ca("new"), cluster.tls
    cluster.trust(cluster.ca, new)
    cluster.await_files()
    cluster.tls = remoting.tls_context(cluster.trust_file)
    applications.deploy(tls=cluster.tls)
    cluster.renew(new)
    cluster.tls = remoting.tls_context(new / "ca.crt")
    cluster.await_files()
    applications.go_on()
    cluster.trust(new)
    cluster.await_files()
    applications.deploy(tls=cluster.tls)
    for address in cluster.addresses() + cluster.name_servers:
        with pytest.raises(ssl.SSLCertVerificationError):
            remoting.Connection(address, tls=outdated)


def rotate_secret(cluster, applications):
    address, old, new = cluster.addresses()[0], ("shop", "shop-secret-1"), ("shop", "shop-secret-2")
    remoting.update_user(address, "shop", {"password": new[1], "retainPassword": True}, **cluster.admin())
    applications.go_on()
    applications.deploy(credentials=new)
    remoting.update_user(address, "shop", {"discardOldPassword": True}, **cluster.admin())
    await_code(cluster, old, remoting.NO_PERMISSION)


def rotate_inner_secret(cluster, applications):
    old, new = "inner-secret-1", "inner-secret-2"
    cluster.set_inner_user(old, alternateSecretKey=new)
    await_code(cluster, ("inner", new), 0)
    applications.go_on()
    cluster.set_inner_user(new, alternateSecretKey=old)
    applications.go_on()
    cluster.set_inner_user(new)
    await_code(cluster, ("inner", old), remoting.NO_PERMISSION)
