"""An archive over HTTPS, where uploads do not sign their content and the server's certificate is checked."""

import shutil

import pytest

import archived
import certificates
import cluster as e2e
from archived import must, refusal
from support import s3

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("archive_tls")]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with s3.seaweedfs(tmp_path_factory.mktemp("s3"), tls=True) as server:
        yield server


@pytest.fixture
def site(tmp_path, server):
    with archived.in_bucket(tmp_path, server) as site:
        yield site


def test_a_log_is_archived_restored_and_deleted(site):
    original = site.original()
    original.send(30, size=100_000)
    wanted, timeline = original.messages(), original.backup("all")["timeline"]
    original.halt()
    restored = site.broker("restored")
    must("restore", "-c", restored.conf)
    restored.start()
    assert restored.messages() == wanted
    must("backup", "delete", "all", "--timeline", timeline, "-c", original.conf)
    assert not any(found["backups"] for found in original.timelines())


def test_nothing_is_sent_to_a_server_until_its_authority_is_trusted(site, server):
    trusted = site.folder / "credentials/ca.crt"
    shutil.copy(certificates.Authority(site.folder / "other", "other").cert, trusted)
    original = site.original()
    original.send(3)
    assert "certificate" in e2e.await_that("the problem", 60, lambda: original.status("n1")["archive"]["problem"])
    assert "certificate" in refusal("backup", "list", "-c", original.conf)
    assert not server.objects(site.folder.name)
    shutil.copy(server.authority.cert, trusted)
    e2e.await_that("an upload", 60, lambda: server.objects(site.folder.name))


def test_a_certificate_for_another_name_is_refused(site):
    url = site.settings["archiveUrl"].replace("127.0.0.1", "localhost")
    assert "not valid for name" in refusal("backup", "list", "-c", site.broker("reader", archiveUrl=url).conf)
