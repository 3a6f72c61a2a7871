"""The console in a browser, with real mouse and keyboard events."""

import subprocess

import pytest
from playwright.sync_api import expect

import cluster as e2e

pytestmark = pytest.mark.e2e


def test_a_message_typed_at_a_follower_is_stored_and_shown_as_text(local_cluster, page):
    body = "<b>one café</b> & 茶"
    leader = local_cluster.await_leader()
    follower = next(node for name, node in local_cluster.nodes().items() if name != leader)

    page.goto(f"http://{follower['httpAddress']}/topics")
    page.get_by_text("Create a topic").click()
    page.get_by_role("textbox", name="Name").fill("Orders")
    page.get_by_label("Queues to write").fill("1")
    page.get_by_role("button", name="Create", exact=True).click()
    page.get_by_text("Send a test message").click()
    page.get_by_label("Body").fill(body)
    page.get_by_role("button", name="Send", exact=True).click()
    expect(page.get_by_text("The message is stored.")).to_be_visible()

    consume = [e2e.binary(), "consume", "Orders", "-n", local_cluster.name_server()]
    assert subprocess.check_output(consume, encoding="utf-8", timeout=60) == f"{body}\n"
    page.get_by_role("link", name="Browse messages").click()
    expect(page.get_by_text(body)).to_be_visible()
