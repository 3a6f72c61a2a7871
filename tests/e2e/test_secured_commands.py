"""The command line against brokers that enforce access control and TLS."""

import contextlib
import json
import os
import subprocess

import pytest

import cluster as e2e
import configured
import imported
import pages
from certificates import Authority

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("secured_commands")]

ROOT = {"RAFTMQ_ACCESS_KEY": configured.ROOT[0], "RAFTMQ_SECRET_KEY": configured.ROOT[1]}
NOBODY = dict.fromkeys(ROOT, "")
# Far beyond the limit of `Shell.run`: a command that retries a refusal fails its test.
PATIENT = "--timeout 10m"


class Shell:
    """Runs commands with only these environment variables."""

    def __init__(self, **variables):
        self.variables = {name: str(value) for name, value in variables.items()}

    def but(self, **variables):
        return Shell(**{**self.variables, **variables})

    def run(self, line, stdin="", code=0):
        call = [e2e.binary(), *line.split()]
        done = subprocess.run(call, env=self.variables, input=stdin, capture_output=True, text=True, timeout=60)
        assert code in (None, done.returncode), done.stdout + done.stderr
        assert configured.ROOT[1] not in done.stdout + done.stderr
        return done

    def json(self, line, **how):
        return json.loads(self.run(f"{line} --output json", **how).stdout)

    def error(self, line, stdin="", code=1):
        return self.run(line, stdin, code).stderr

    def eventually(self, line):
        e2e.await_that(line, e2e.START_TIMEOUT, lambda: self.run(line, code=None).returncode == 0)

    def new_user(self, name, *grants):
        secret = self.json(f"user create {name}")["secretKey"]
        for grant in grants:
            self.run(f"acl grant {name} {grant}")
        return self.but(RAFTMQ_ACCESS_KEY=name, RAFTMQ_SECRET_KEY=secret)

    def rules(self, name):
        rows = self.json(f"acl list {name}")
        return {" ".join([row["decision"], row["resource"], *row["actions"], *row["sources"]]) for row in rows}


@pytest.fixture(scope="module")
def ca(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def tls_keys(ca):
    # Not for the IP address in the routes.
    pair = ca.issue("server", ["DNS:localhost"])
    return {"tls.server.mode": "enforcing", "tls.server.certPath": pair.cert, "tls.server.keyPath": pair.key}


@pytest.fixture(scope="module")
def group(ca, tls_keys):
    """The broker name `a`, whose name server also knows `b`. They have no catalog, so their users can differ."""
    client = {"tls.client.trustCertPath": ca.cert, "tls.client.serverName": "localhost"}
    settings = {**configured.SECURED, **tls_keys, **client}
    with configured.running_brokers({**settings, "brokerName": "a"}, imported.without_catalog, count=1) as first:
        second = {**settings, "brokerName": "b", "namesrvAddr": first.name_server()}
        with configured.running_brokers(second, count=1):
            yield first


def by_name(address):
    return address.replace("127.0.0.1", "localhost")


@pytest.fixture(scope="module")
def root(ca, group):
    shell = Shell(**ROOT, RAFTMQ_TLS_CA_FILE=ca.cert, RAFTMQ_NAMESRV=by_name(group.name_server()))
    shell.eventually("topic create T --queues 1 -b a -b b")
    for broker in "ab":
        shell.eventually(f"produce T --body first -b {broker}")
        shell.eventually(f"user create first -b {broker}")
    return shell


@pytest.fixture
def admin(group):
    return f"--address {by_name(group.all_nodes['n1']['httpAddress'])}"


def test_the_commands_of_the_manual(root, ca, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "ca.crt").symlink_to(ca.cert)
    (tmp_path / "admin.secret").write_text("of-the-manual")
    shell = root.but(HOME=tmp_path)
    shell.run(f"context set production --namesrv {root.variables['RAFTMQ_NAMESRV']}")
    for page, heading in (
        ("tls", "## Make certificates"),
        ("command-line", "## Credentials and TLS"),
        ("command-line", "## Users and rights"),
    ):
        for command in pages.commands(pages.section(f"broker/docs/{page}.md", heading)):
            shell.run(command.removeprefix("raftmq").replace("'", ""))
    assert (tmp_path / "tls/a-n0.crt").exists()
    assert {rule.split()[1] for rule in root.rules("shop")} == {
        "Cluster:*",
        "Group:shop",
        "Topic:Stock*",
        "Topic:StockPrices",
    }


def test_producer_and_consumer_need_only_their_own_right(root):
    producer = root.new_user("producer", "--producer -t T")
    consumer = root.new_user("consumer", "--consumer -t T -g g")
    secret = producer.variables["RAFTMQ_SECRET_KEY"]
    root.run("produce T --access-key producer --secret-key-file -", f"{secret}\nhello\n")
    read = consumer.run("consume T -g g").stdout.split()
    assert "hello" in read and secret not in read
    assert consumer.run("consume T -g g").stdout == ""
    assert "raftmq acl grant" in consumer.error(f"produce T --body x {PATIENT}")
    assert "raftmq acl grant" in producer.error(f"consume T -g g {PATIENT}")
    assert "--group" in consumer.error(f"consume T {PATIENT}")


@pytest.mark.parametrize(
    ("variables", "advice"),
    [
        (NOBODY, "--access-key"),
        ({"RAFTMQ_SECRET_KEY": "wrong"}, "--access-key"),
        ({"RAFTMQ_TLS": "false"}, "use --tls"),
        ({"RAFTMQ_TLS_CA_FILE": "missing.crt"}, "missing.crt"),
    ],
)
def test_a_refusal_says_what_to_do_and_is_not_retried(root, admin, variables, advice):
    bench = f"bench produce -n {root.variables['RAFTMQ_NAMESRV']} -t T -s 600"
    patient = [f"{line} {PATIENT}" for line in ("user list", "top", "consume T", f"hand-over {admin}")]
    for line in (*patient, f"doctor {admin}", bench):
        assert advice in root.but(**variables).error(line), line


def test_the_certificate_is_checked(root, group, admin, tmp_path):
    other = Authority(tmp_path, "other")
    for line in ("topic list", f"status {admin}"):
        assert "--tls-ca-file" in root.error(f"{line} --tls-ca-file {other.cert}")
    by_address = f"topic list -n {group.name_server()}"
    assert "--tls-server-name" in root.error(by_address)
    root.run(f"{by_address} --tls-server-name localhost")
    root.run(f"{by_address} --tls-insecure")


def test_tls_to_a_server_without_it_is_explained():
    with configured.running_brokers({"tls.server.mode": "disabled"}, count=1) as plain:
        for line in (
            f"topic list -n {plain.name_server()}",
            f"status --address {plain.all_nodes['n1']['httpAddress']}",
        ):
            assert "--tls=false" in Shell().error(f"{line} --tls-insecure")


def test_a_user_is_rotated_disabled_and_deleted(root):
    old, send = root.new_user("life", "--producer -t T"), "produce T --body x"
    assert "exists" in root.error("user create life")
    new = old.but(RAFTMQ_SECRET_KEY=root.json("user rotate life")["secretKey"])
    assert "--finish" in root.error("user rotate life")
    assert [account["rotating"] for account in root.json("user show life")["accounts"]] == [True]
    leaked = old.but(RAFTMQ_SECRET_KEY="given")
    for line, admitted in [
        ("delete life", [old, new]),
        ("rotate life --finish", [new]),
        ("disable life", []),
        ("enable life", [new]),
        ("rotate life --now --new-secret-file -", [leaked]),
        ("delete life --yes", []),
    ]:
        assert "given" not in root.run(f"user {line}", "given\n").stdout
        assert [user for user in (old, new, leaked) if user.run(send, code=None).returncode == 0] == admitted, line
    assert "no user life" in root.error("user show life")


def test_a_rule_changes_no_other_right(root):
    user, send = (
        root.new_user("edit", "--producer -t T -s 10.0.0.0/8", "-a Sub -t T", "-a Get -t T"),
        "produce T --body x",
    )
    assert root.rules("edit") == {"Allow Topic:T Pub 10.0.0.0/8", "Allow Topic:T Get Sub"}
    assert "--replace-sources" in root.error("acl grant edit --producer -t T", code=2)
    user.error(send)
    root.run("acl grant edit --producer -t T -s 127.0.0.1")
    user.run(send)
    root.run("acl revoke edit -a Pub -t T -s 127.0.0.1,10.0.0.0/8")
    assert root.rules("edit") == {"Allow Topic:T Get Sub"}
    assert root.json("acl grant edit -a Get -t T")["unchanged"] == ["a", "b"]
    root.run("acl grant edit --producer -t *")
    root.run("acl deny edit --producer -t T")
    assert "--denial" in root.error("acl grant edit --producer -t T", code=2)
    assert "Allow Pub on Topic:*" in root.run("acl revoke edit -t T").stderr
    user.error(send)
    root.run("acl revoke edit -t T --denial")
    assert root.rules("edit") == {"Allow Topic:* Pub"}


def test_broker_names_that_differ_are_shown_and_can_be_repaired(root):
    secret = root.json("user create half -b b")["secretKey"]
    outcome = root.json("acl grant half --producer -t T", code=1)
    assert (outcome["changed"], list(outcome["failed"])) == (["b"], ["a"])
    assert "b (differs at a)" in root.run("user list").stdout
    assert [row["differsAt"] for row in root.json("acl list half")] == [["a"]]
    assert "nothing was changed" in root.error("user create half --new-secret-file -", "another")
    assert root.json("user create half --new-secret-file -", stdin=secret)["changed"] == ["a"]
    assert root.json("acl grant half --producer -t T")["changed"] == ["a"]
    assert "differs" not in root.run("user show half").stdout


def test_a_generated_secret_is_printed_although_a_broker_name_fails(root):
    secret = root.json("user create boss --super -b b")["secretKey"]
    outcome = root.but(RAFTMQ_ACCESS_KEY="boss", RAFTMQ_SECRET_KEY=secret).json("user create made --super", code=1)
    assert (outcome["changed"], list(outcome["failed"])) == (["b"], ["a"])
    root.but(RAFTMQ_ACCESS_KEY="made", RAFTMQ_SECRET_KEY=outcome["secretKey"]).run("user list -b b")


def test_a_context_keeps_its_secret_to_itself(root, ca, admin, tmp_path):
    shell, namesrv, trust = Shell(HOME=tmp_path), root.variables["RAFTMQ_NAMESRV"], f"--tls-ca-file {ca.cert}"
    shell.run(f"context set c -n {namesrv} {trust}")
    [saved] = shell.json("context set c --access-key root --secret-key-file -", stdin=configured.ROOT[1])
    assert (saved["accessKey"], saved["tls"]) == ("root", True)
    file = tmp_path / ".config/raftmq/contexts.json"
    assert file.stat().st_mode & 0o777 == 0o600
    for line in ("user list", f"status {admin} --context c", "bench produce --context c -t T -m 1 --size 8"):
        shell.run(line)
    assert "--access-key" in shell.error(f"user list -n {namesrv} {trust}")
    assert "--access-key" in shell.but(RAFTMQ_NAMESRV=namesrv).error(f"user list {trust}")
    assert "--access-key" in shell.error(f"status {admin} {trust}")
    assert "no secret for user other" in shell.error("user list --access-key other", code=2)
    shell.run("context set c --no-credentials")
    assert configured.ROOT[1] not in file.read_text()


def test_files_with_secrets_are_read_and_never_quoted(root, tmp_path):
    shell, file, secret = root.but(**NOBODY), tmp_path / "file", configured.ROOT[1]
    file.write_text(f"\ufeff{secret}\r\n")
    shell.run(f"user list --access-key root --secret-key-file {file}")
    file.write_text(json.dumps({"accessKey": "root", "secretKey": secret}))
    shell.but(RAFTMQ_CREDENTIALS_FILE=file).run("user list")
    for text in ("", f'"{secret}"\nmore', secret * 10_000):
        file.write_text(text)
        for option in ("--credentials-file", "--access-key root --secret-key-file"):
            assert str(file) in shell.error(f"user list {option} {file}")
    assert "RAFTMQ_SECRET_KEY" in root.run("user list --help").stdout


def test_completion_signs_in(root):
    shell = root.but(RAFTMQ_COMPLETE="fish")
    for line, name in (("user show fi", "first"), ("topic show T", "T")):
        e2e.await_that(line, 60, lambda line=line, name=name: name in shell.run(f"-- raftmq {line}").stdout.split())


def test_commands_of_the_admin_service_sign_in(root, group, admin):
    assert root.json(f"status {admin}")["security"]["authMode"] == "enforce"
    assert "only voter" in root.run(f"hand-over {admin}").stdout
    assert "leader" in root.run(f"admin promote {admin.split()[1]}").stdout
    viewer = root.new_user("viewer", "-a Get -r Cluster:*")
    viewer.run(f"status {admin}")
    assert "raftmq acl grant" in viewer.error(f"admin drain --cancel {admin}")
    root.run(f"admin drain --cancel {admin}")
    for shell, line in ((root, f"doctor {admin}"), (Shell(), f"doctor -c {group.folder / 'n1.conf'}")):
        # Its exit code depends on the machine.
        findings = {found["check"]: found for found in shell.json(line, code=None)}
        assert "leader" in findings["broker"]["finding"]
        assert findings["clock"]["level"] == "ok"


def test_the_load_generator_signs_every_request(root):
    target = f"-n {root.variables['RAFTMQ_NAMESRV']} -t Load --queues 1 -m 4 --format json"
    for line in ("produce --size 1000000", "produce --transactions", "consume --from first", "pop"):
        report = json.loads(root.run(f"bench {line} {target}").stdout)
        assert report["messages"] >= 4 and report["failed"] == 0, line


def test_a_local_cluster_can_be_secured(ca, tls_keys):
    mutual = {"tls.server.need.client.auth": "require", "tls.server.trustCertPath": ca.cert}
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        file, of_namesrv = folder / "broker.conf", folder / "namesrv.conf"
        for path, keys in ((file, configured.SECURED | tls_keys | mutual), (of_namesrv, tls_keys | mutual)):
            path.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        local = e2e.Cluster(folder)
        local.options = ["--nodes", "1", "-c", file, "--namesrv-config", of_namesrv]
        stack.callback(local.stop)
        local.start()
        assert "https://" in local.output.read_text()
        assert os.stat(local.data / "namesrv/namesrv.conf").st_mode & 0o777 == 0o600
        shell = Shell(**ROOT, RAFTMQ_TLS_CA_FILE=ca.cert, RAFTMQ_NAMESRV=by_name(local.name_server()))
        client = ca.issue("client")
        for line in ("topic list", f"status --address {by_name(local.nodes()['n1']['httpAddress'])}"):
            assert "--tls-cert-file" in shell.error(line)
            shell.eventually(f"{line} --tls-cert-file {client.cert} --tls-key-file {client.key}")
