"""Buckets and their settings as people have them. A proxy adds what the server here does not do itself."""

import os
import re

import pytest

import archived
from archived import must
from support import s3, s3_faults
from support.s3_faults import Relay

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("archive_buckets")]

# Nothing listens there.
DEAD_END = "http://127.0.0.1:1"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with s3.garage(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture
def bucket(server):
    with s3_faults.proxy(server) as bucket:
        yield bucket


@pytest.fixture
def site(tmp_path, bucket):
    with archived.in_bucket(tmp_path, bucket) as site:
        yield site


def round_trip(site):
    original, restored = site.original(), site.broker("restored")
    for name in "abc":
        original.send(5)
        original.backup(name)
    wanted = original.messages()
    original.kill("n1")
    must("restore", "-c", restored.conf)
    restored.start()
    assert restored.messages() == wanted


def test_listings_need_not_be_sorted(site, monkeypatch):
    write, reversed_pages = Relay.write_body, []

    def write_reversed(relay, content, is_slow):
        objects = re.findall(rb"<Contents>.*?</Contents>", content, re.DOTALL)
        reversed_pages.append(len(objects))
        write(relay, re.sub(rb"<Contents>.*?</Contents>", lambda _: objects.pop(), content, flags=re.DOTALL), is_slow)

    monkeypatch.setattr(Relay, "write_body", write_reversed)
    round_trip(site)
    assert max(reversed_pages) > 2


def test_a_bucket_with_object_lock_gets_checksums(site, monkeypatch):
    refusal = (
        b"<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP header is required for "
        b"Put Object requests with Object Lock parameters</Message></Error>"
    )

    def put(relay):
        if "x-amz-checksum-sha256" in relay.headers:
            return relay.relay()
        relay.read_body(is_slow=False)
        relay.send_response_only(400)
        relay.send_header("Content-Length", str(len(refusal)))
        relay.end_headers()
        relay.wfile.write(refusal)

    monkeypatch.setattr(Relay, "do_PUT", put)
    round_trip(site)


def test_the_environment_replaces_no_endpoint_and_adds_no_token(site, bucket, monkeypatch):
    for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT"):
        monkeypatch.setenv(name, DEAD_END)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "of-another-key")
    read, tokens = Relay.read_body, set()
    monkeypatch.setattr(
        Relay, "read_body", lambda relay, slow: tokens.add(relay.headers["x-amz-security-token"]) or read(relay, slow)
    )
    site.settings["archiveUrl"] = site.settings["archiveUrl"].replace(bucket.endpoint, f"{bucket.endpoint}/")
    round_trip(site)
    assert tokens == {None}


def test_a_proxy_of_the_url_is_used(site, server, bucket):
    original = site.original()
    original.backup("first")
    original.kill("n1")
    before, direct = bucket.met.total(), server.url(site.folder.name)
    plain = {name: value for name, value in os.environ.items() if "proxy" not in name.lower()}
    listed = must("backup", "list", "-c", original.conf, "--url", f"{direct}&proxy_url={bucket.endpoint}", env=plain)
    assert "first" in listed.stdout
    assert bucket.met.total() > before
