"""Commands work with a copy of a broker's file, on a machine that lacks the files which it names."""

import json

import pytest

import configured
from certificates import Authority
from test_secured_commands import Shell

pytestmark = pytest.mark.e2e


class Elsewhere:
    """A secured broker with an archive, and a machine that has only its authority."""

    def __init__(self, brokers, folder, authority):
        self.brokers, self.folder, self.authority = brokers, folder, authority
        self.shell = Shell(HOME=folder)

    def copy(self, **keys):
        path = self.folder / "copy.conf"
        text = self.brokers.properties("n1").replace(f"{self.folder}/etc", f"{self.folder}/missing")
        keys = {"namesrvAddr": self.brokers.name_server(), **keys}
        path.write_text(text + "".join(f"{key}={value}\n" for key, value in keys.items()))
        return path

    def restore(self, into, options="", **keys):
        line = f"restore -c {self.copy(**keys)} --topic T --into {into} --progress-file {self.folder}/{into}"
        return self.shell.run(f"{line} {options}", code=None)


@pytest.fixture(scope="module")
def elsewhere(tmp_path_factory):
    folder = tmp_path_factory.mktemp("elsewhere")
    for name in ("etc", "archive"):
        (folder / name).mkdir()
    authority = Authority(folder / "etc")
    pair = authority.issue("server", ["IP:127.0.0.1"])
    accounts = folder / "etc/plain_acl.yml"
    accounts.write_text("accounts:\n")
    settings = configured.SECURED | {"aclEnable": "true", "plainAclPath": accounts, "useTLS": "true"}
    settings |= {"archiveUrl": f"file://{folder}/archive", "archiveIntervalMillis": 200}
    settings["archiveAllowUnencrypted"] = "true"
    settings["tls.client.trustCertPath"] = authority.cert
    for side in ("server", "client"):
        settings |= {f"tls.{side}.certPath": pair.cert, f"tls.{side}.keyPath": pair.key}
    with configured.running_brokers(settings, count=1) as brokers:
        user, secret = configured.ROOT
        root = Shell(RAFTMQ_NAMESRV=brokers.name_server(), RAFTMQ_ACCESS_KEY=user, RAFTMQ_SECRET_KEY=secret)
        root.eventually("topic create T -q 1")
        root.eventually("produce T --body x")
        root.eventually(f"backup create now --address {brokers.all_nodes['n1']['httpAddress']}")
        yield Elsewhere(brokers, folder, authority.cert)


def test_restore_takes_the_authority_from_an_option_or_from_the_file(elsewhere):
    by_option = elsewhere.restore("A", f"--tls-ca-file {elsewhere.authority}")
    by_file = elsewhere.restore("B", **{"tls.client.trustCertPath": elsewhere.authority})
    for done in (by_option, by_file):
        assert (done.returncode, "restored: 1 message" in done.stdout) == (0, True), done.stderr
        assert "the broker's certificate is not used" in done.stderr


def test_without_the_authority_restore_does_not_sign_as_the_broker(elsewhere):
    done = elsewhere.restore("C")
    assert (done.returncode, "the broker's authority is not used" in done.stderr) == (1, True)
    both = elsewhere.folder / "both.json"
    both.write_text(configured.SECURED["innerClientAuthenticationCredentials"])
    assert elsewhere.restore("C", f"--credentials-file {both}").returncode == 0


def test_backups_are_listed_without_the_file_of_tls_keys(elsewhere):
    path = elsewhere.copy(**{"tls.config.file": elsewhere.folder / "missing/tls.properties"})
    done = elsewhere.shell.run(f"backup list -c {path}")
    assert "now" in done.stdout and "tls.properties" in done.stderr


def test_the_doctor_needs_the_files_only_on_the_machine_of_the_broker(elsewhere):
    options = f"--address {elsewhere.brokers.all_nodes['n1']['httpAddress']} --tls-ca-file {elsewhere.authority}"
    assert "missing/plain_acl.yml" in elsewhere.shell.error(f"doctor -c {elsewhere.copy()} {options}")
    # The doctor takes a broker for remote if nobody listens on its port here.
    path = elsewhere.copy(listenPort=configured.free_ports(1)[0])
    done = elsewhere.shell.run(f"doctor -c {path} {options} --output json", code=None)
    assert any("runs on another machine" in found["finding"] for found in json.loads(done.stdout)), done.stderr
