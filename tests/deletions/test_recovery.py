"""What only the archive has can be brought back, and a recovery does not give it up without saying so."""

import shlex
import shutil
import signal
import time

import pytest

import archived
import cluster as e2e
import configured
import pages
from archived import must, refusal, result
from delivery import SOON, Client

pytestmark = pytest.mark.e2e


@pytest.fixture
def group(tmp_path, monkeypatch):
    """Only n1 is left, and is stopped. It has 10 of the 60 messages in the archive."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bucket").mkdir()
    settings = {"archiveUrl": f"file://{tmp_path}/bucket", "archiveIntervalMillis": 200}
    with configured.running_brokers(settings) as brokers:
        with Client(brokers) as client:
            client.topic("T")
            client.send("T", *[b"early"] * 10)
        brokers.await_all_equal()
        brokers.end(["n1"], signal.SIGTERM)
        with Client(brokers) as client:
            client.send("T", *[b"late"] * 50)
            must("backup", "create", "all", "--address", client.node["httpAddress"])
        brokers.kill("n2", "n3")
        yield brokers


def file_of(group, name):
    path = group.folder / f"recover-{name}.conf"
    path.write_text(group.properties(name), encoding="utf-8")
    return path


def advised(output):
    return [shlex.split(line)[1:] for line in output.splitlines() if line.strip().startswith("raftmq restore")]


def test_the_advised_restore_keeps_every_message(group):
    assert "archive: it has nothing that this log lacks" in must("recover", "-c", file_of(group, "n2")).stdout
    conf = file_of(group, "n1")
    assert "the archive has more" in refusal("recover", "--only-survivor", "-c", conf)
    whole, _ = advised(must("recover", "-c", conf).stdout)
    shutil.rmtree(group.data)
    must(*whole)
    assert must("log", "export", group.data / "n1/store", "--topic", "T").stdout.count("\n") == 60


def test_after_an_accepted_loss_the_former_timeline_is_named(group):
    group.restart("n1")
    e2e.await_that("the problem", SOON, lambda: "ArchiveHasMore" in str(group.status("n1")))
    group.end(["n1"], signal.SIGTERM)
    conf = file_of(group, "n1")
    done = must("recover", "--only-survivor", "--accept-loss", "-c", conf)
    assert "warning: continuing without what only the archive has" in done.stderr
    _, of_topic = advised(done.stdout)
    timeline = of_topic[of_topic.index("--timeline") + 1]
    group.restart("n1")
    with Client(group) as client:
        must("backup", "create", "after", "--address", client.node["httpAddress"])
    names = ("-n", f"127.0.0.1:{group.all_nodes['n1']['nameServerPort']}")
    assert f"--timeline {timeline} reads it" in must("restore", "-c", conf, "--topic", "T", "--append", *names).stderr
    assert result(*of_topic[:-1], "T", *names)["messages"] == 50


def test_an_archive_that_is_not_mounted_proves_nothing_and_holds_up_no_recovery(group, tmp_path):
    shutil.rmtree(tmp_path / "bucket")
    (tmp_path / "bucket").mkdir()
    done = must("recover", "--only-survivor", "--accept-loss", "-c", file_of(group, "n1"))
    assert "cannot be compared" in done.stderr


def test_the_commands_for_old_messages_restore_a_span_of_time(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with archived.in_folder(tmp_path) as site:
        broker, times = site.original(), []
        for count in (3, 5, 7):
            broker.send(count, topic="Orders", queueId=0)
            time.sleep(0.1)
            times.append(str(int(time.time() * 1000)))
            time.sleep(0.1)
        broker.backup("all")
        must("group", "create", "billing", "-n", broker.name_server())
        own = {"broker.conf": broker.conf, "32d": times[0], "30d": times[1]}
        for line in pages.commands(pages.section("broker/docs/sizing.md", "## Keep months of messages cheaply")):
            must(*[own.get(word, word) for word in line.split()[1:]], "-n", broker.name_server())
        assert len(must("consume", "LastMonth", "-n", broker.name_server()).stdout.splitlines()) == 5
