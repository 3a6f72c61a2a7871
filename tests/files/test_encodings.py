"""Every command reads the files that users write in the encodings of their editors and shells."""

import json
import subprocess

import pytest

import archived
import cluster as e2e
import configured
from certificates import Authority
from delivery import SOON, Client, command
from test_secured_commands import Shell

pytestmark = pytest.mark.e2e

UPDATE_CONFIG = 25
MARK = "\ufeff"
ENCODINGS = ["utf-8-sig", "utf-16-le", "utf-16-be"]


def save(path, text, encoding="utf-16-le"):
    """Saves as Windows does, where UTF-16 has a byte order mark."""
    path.write_text(MARK + text if encoding.startswith("utf-16") else text, encoding=encoding, newline="\r\n")
    return path


def resave(*paths):
    for path in paths:
        save(path, path.read_text())


@pytest.mark.parametrize("encoding", [*ENCODINGS, "gbk"])
def test_settings_are_the_same_in_every_encoding(tmp_path, encoding):
    def printed(encoding):
        tls = save(tmp_path / "tls.properties", "tls.server.mode=enforcing\n", encoding)
        text = f"authenticationEnabled=true\n# 注释\nbrokerIP1=127.0.0.1\ntls.config.file={tls}\n"
        broker = save(tmp_path / "broker.conf", text, encoding)
        names = save(tmp_path / "namesrv.conf", "listenPort=9999\n# 注释\n", encoding)
        proxy = save(tmp_path / "proxy.json", '{\n  // 端口\n  "remotingListenPort": 8080,\n}\n', encoding)
        lines = [f"broker -c {broker} --enable-proxy -pc {proxy} -p", f"namesrv -c {names} -p"]
        return [line for one in lines for line in Shell(HOME=tmp_path).run(one).stdout.splitlines()]

    found = printed(encoding)
    assert found == printed("utf-8")
    wanted = {"authenticationEnabled=true", "tls.server.mode=enforcing", "remotingListenPort=8080", "listenPort=9999"}
    assert wanted <= set(found)


@pytest.mark.parametrize(
    ("encodings", "cause"), [(("utf-8", "utf-16-le"), "zero bytes"), (("utf-16", "utf-8"), "another encoding")]
)
def test_a_key_that_was_appended_in_another_encoding_stops_the_start(tmp_path, encodings, cause):
    path = tmp_path / "broker.conf"
    path.write_bytes("brokerName=a\n".encode(encodings[0]) + "authenticationEnabled=true\r\n".encode(encodings[1]))
    assert cause in Shell(HOME=tmp_path).error(f"broker -c {path} -p")


@pytest.mark.parametrize("server", ["broker", "namesrv"])
@pytest.mark.parametrize(
    ("mark", "encoding"),
    [("", "utf-16-le"), ("", "utf-16-be"), *((mark, f"utf-32-{end}") for mark in ("", MARK) for end in ("le", "be"))],
)
def test_utf32_and_utf16_without_a_mark_are_refused(tmp_path, server, mark, encoding):
    path = tmp_path / "server.conf"
    path.write_bytes(f"{mark}listenPort=9999\r\n".encode(encoding))
    said = Shell(HOME=tmp_path).error(f"{server} -c {path} -p")
    assert "zero bytes" in said and path.name in said, said


def test_accounts_certificates_secrets_and_contexts_may_be_in_utf16(tmp_path):
    authority = Authority(tmp_path)
    pair = authority.issue("server", ["IP:127.0.0.1"])
    resave(pair.cert, pair.key, authority.cert)
    accounts = save(tmp_path / "plain_acl.yml", "accounts:\n- accessKey: boss\n  secretKey: 上海12345\n  admin: true\n")
    settings = {"aclEnable": "true", "plainAclPath": accounts}
    settings |= {"tls.server.certPath": pair.cert, "tls.server.keyPath": pair.key}
    secret = save(tmp_path / "secret", "上海12345\n \n")
    both = save(tmp_path / "both.json", '// boss\n{"accessKey": "boss", "secretKey": "上海12345",}')
    with configured.running_brokers(configured.SECURED | settings, count=1) as brokers:
        shell, address = Shell(HOME=tmp_path), brokers.all_nodes["n1"]["httpAddress"]
        status = f"status --address {address} --tls-ca-file {authority.cert}"
        shell.error(status)
        shell.run(f"{status} --credentials-file {both}")
        with secret.open("rb") as piped:
            line = f"{status} --access-key boss --secret-key-file -"
            done = subprocess.run([e2e.binary(), *line.split()], env={}, stdin=piped, timeout=SOON, capture_output=True)
        assert done.returncode == 1 and b"UTF-16" in done.stderr, "standard input must be UTF-8"
        shell.run(f"context set one -n {brokers.name_server()} --access-key boss --secret-key-file {secret}")
        resave(*(tmp_path / ".config/raftmq").iterdir())
        shell.run(f"{status} --context one")


def test_a_command_warns_if_the_context_in_use_was_edited_away(tmp_path):
    (tmp_path / "raftmq").mkdir()
    save(tmp_path / "raftmq/contexts.json", '{"current": "One", "contexts": {}}')
    # The files of TLS are read before any call, so nothing is sent to the default address.
    said = Shell(XDG_CONFIG_HOME=tmp_path).error(f"topic list --tls-ca-file {tmp_path}/missing")
    assert 'the context in use, "One", does not exist' in said


def test_a_broker_saves_a_file_in_utf16_as_utf8():
    with configured.running_brokers({"traceOn": "true"}, count=1) as brokers, Client(brokers) as client:
        path = brokers.folder / "n1.conf"
        before = "# 注释\n" + path.read_text()
        save(path, before)
        client.ok(UPDATE_CONFIG, {}, b"traceOn=false")
        assert path.read_text("utf-8-sig") == before.replace("traceOn=true", "traceOn=false")


def test_a_broker_starts_with_a_comment_in_gbk_and_keeps_its_bytes(tmp_path):
    brokers, path = configured.Brokers(tmp_path, {"traceOn": "true"}, count=1), tmp_path / "n1.conf"
    before = f"# 注释\n{brokers.properties('n1')}".encode("gbk")
    path.write_bytes(before)
    with archived.background(brokers.log_of("n1"), "broker", "-c", path):
        brokers.await_ready()
        with Client(brokers) as client:
            client.ok(UPDATE_CONFIG, {}, b"traceOn=false")
    assert path.read_bytes() == before.replace(b"traceOn=true", b"traceOn=false")


def test_init_extends_a_cluster_whose_files_were_saved_on_windows(tmp_path):
    shell, folder = Shell(HOME=tmp_path), tmp_path / "cluster"
    shell.run(f"init mq0.example mq1.example mq2.example --to {folder}")
    like = save(tmp_path / "running.conf", (folder / "mq0.example/broker.conf").read_text() + "regionId=上海\n")
    inner = (folder / "mq0.example/inner.json").read_text()
    resave(*(path for path in folder.rglob("*") if path.is_file()))
    shell.run(f"init --add mq3.example --to {folder} --like {like}")
    assert "regionId=上海\n" in (folder / "mq3.example/broker.conf").read_text("utf-8")
    assert json.loads((folder / "mq3.example/inner.json").read_text()) == json.loads(inner)


def test_produce_drops_only_a_mark_before_its_first_line():
    with configured.running_brokers({}, count=1) as brokers, Client(brokers) as client:
        assert command(brokers, "topic", "create", "T", "-q", "1").returncode == 0
        client.await_route("T")
        line = [e2e.binary(), "produce", "T", "-n", brokers.name_server()]
        for piped in (b"\xef\xbb\xbfa\r\n\xef\xbb\xbfb\n", b"\xff\xfec\0"):
            subprocess.run(line, env={}, input=piped, timeout=SOON, check=True)
        assert [message.body for message in client.pull("g", "T")] == [b"a", b"\xef\xbb\xbfb", b"\xff\xfec\0"]
