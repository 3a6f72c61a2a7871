"""A Playwright fixture that drives the Chromium of the system."""

import shutil
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect, sync_playwright

import browser


@pytest.fixture
def page() -> Iterator[Page]:
    """A page in a new headless browser. An uncaught exception in its scripts fails the test."""
    program = next(filter(None, map(shutil.which, browser.NAMES)), None)
    assert program, "no Chromium on PATH: run tests/install browser"
    expect.set_options(timeout=1000 * browser.TIMEOUT)
    errors: list[str] = []
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=program, args=["--disable-gpu", "--disable-quic"])
        opened = chromium.new_page()
        opened.on("pageerror", lambda error: errors.append(error.message))
        yield opened
        chromium.close()
    assert not errors
