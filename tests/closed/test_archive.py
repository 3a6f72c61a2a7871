"""With users, a new archive needs a key or the explicit choice of none. One that exists goes on."""

import json

import pytest

import archived
import cluster as e2e
import configured
from delivery import SOON

pytestmark = pytest.mark.e2e

REFUSAL = "a new archive needs a key"


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTMQ_ACCESS_KEY", configured.ROOT[0])
    monkeypatch.setenv("RAFTMQ_SECRET_KEY", configured.ROOT[1])
    (tmp_path / "keys").write_text("A" * 43 + "=\n")
    with archived.in_folder(tmp_path) as site:
        site.settings |= configured.SECURED
        yield site


def started(site, name, **settings):
    broker = site.broker(name, **settings)
    broker.start()
    return broker


def await_refusal(broker):
    e2e.await_that("the refusal", SOON, lambda: REFUSAL in broker.status("n1")["archive"]["problem"])


def health(broker):
    done = archived.run("health", "--namesrv", broker.description()["nameServer"], "--output", "json")
    assert json.loads(done.stdout)["verdict"] != "unknown", done.stdout
    return done.stdout


def test_a_new_archive_waits_for_a_choice(site):
    broker = started(site, "a")
    await_refusal(broker)
    assert not list((site.folder / "bucket").iterdir())
    broker.halt()
    broker.settings["archiveAllowUnencrypted"] = "true"
    broker.start()
    broker.backup("first")
    assert "ArchiveNotEncrypted" not in health(broker)


def test_an_unencrypted_archive_goes_on_after_a_restore_and_for_another_broker_name(site):
    first = started(site, "a", archiveAllowUnencrypted="true")
    first.backup("first")
    first.halt()
    restored = site.broker("restored")
    archived.must("restore", "-c", restored.conf)
    restored.start()
    for broker in (restored, started(site, "b", brokerName="other")):
        broker.backup("later")
        e2e.await_that("the finding", SOON, lambda broker=broker: "ArchiveNotEncrypted" in health(broker))


def test_a_broker_name_without_the_key_adds_nothing_to_an_encrypted_archive(site):
    started(site, "a", archiveEncryptionKeyPath=site.folder / "keys").backup("first")
    await_refusal(started(site, "b", brokerName="other"))
    assert not list(site.folder.glob("bucket/*/other"))
