#!/usr/bin/env python3
"""console_clicks.py: a real browser clicks through every page of the console and uses everything it offers.

Clicks are written in the notation of broker/docs/first-hour.md. Each change must show its result, and no page may have
an error. At the end every address of the console must have been requested: a page or form that is added later fails
this test until it is clicked on here too. Then the broker that serves the open page gets `kill -9`: the page must say
so and link to the other brokers.
"""

import json
import re

import browser as chromium
import cluster as e2e
import console
import pages

ROUTER = "broker/frontends/console/src/page/mod.rs"
# Addresses that pages request by themselves.
OF_PAGES = {"/live", "/frame", "/assets/{name}"}
# test_trace.py uses this form, which needs a user.
OF_USERS = "/users/change"
# The browser's error for an answer that explains why nothing was changed, such as a hand-over that timed out.
TOLD = "409 (Conflict)"
HAND_OVERS = 5

# Steps, and what the page must say afterwards.
CHANGES = [
    (
        "**Topics** › **Create a topic** › Name `clicked`, Queues to write `2`, Queues to read `2`, Type `NORMAL` › **Create**",
        "The topic is saved.",
    ),
    ("**Send a test message** › Tag `new`, Keys `key-1`, Body `{\"a\": 1}` › **Send**", "The message is stored."),
    ("**Change the configuration** › Queues to write `4`, Queues to read `4` › **Save**", "The topic is saved."),
    ("**Change retention and deduplication** › Drop repeats within `7m` › **Apply**", "7m"),
    ("**Browse messages**", "key-1"),
    ("**Topics** › **clicked** › **Purge the topic** › **Count them**", "deletes 1 message"),
    ("**Delete the messages**", "The messages are deleted"),
    ("**Messages** › Topic `orders`, Id or key `order-7` › **Find**", "order-7"),
    ("**Groups** › **Create a group** › Name `clicked_group`, Retries `3` › **Create**", "The group is saved."),
    ("**Change the group** › Consuming `paused` › **Save**", "paused"),
    ("**Change the group** › **Delete the group** › **Delete clicked_group**", "The group is deleted."),
    (
        "**Groups** › **billing** › **Reset the offsets in orders** › **at the oldest message** › **Show what it does** › "
        "**Reset**",
        "The group continues from there",
    ),
    ("**Dead letters** › **Choose the message of** › **Send the chosen ones again**", "The group gets it as a retry."),
    ("**Redrive all 2** › **Redrive all**", "Done."),
    ("**Waiting** › **Check** › **Check**", "No producer of its group could be asked."),
    ("**Roll back** › **Roll back**", "The transaction is rolled back."),
    ("**Name servers** › **Set a value** › Key `colour`, Value `green` › **Save**", "All name servers have the value."),
    ("**Delete colour** › **Delete**", "The key is gone from all name servers."),
    ("**Configuration** › **Different between members**", "dLegerSelfId"),
    ("**Metrics**", "For Prometheus"),
    ("**Cluster**", "Busiest topics"),
]
LEAVE = (
    "**Groups** › **billing** › **Reset the offsets in orders** › **Let the group leave orders** › **Delete the offsets**",
    "The group has left the topic",
)
LAST = ("**Topics** › **clicked** › **Delete the topic** › Type the name `clicked` › **Delete**", "The topic is deleted")


def run(checks):
    with e2e.temporary_folder() as folder:
        group = console.Brokers(folder, console.SETTINGS)
        try:
            group.start()
            consumers = console.fill(group)
            leader = group.await_leader()
            # A follower whose console accepts changes.
            server = next(name for name in group.all_nodes if name not in (leader, console.READ_ONLY))
            with chromium.running_browser() as page:
                page.look(1280, 800, "light")
                page.open(f"http://{group.nodes()[server]['httpAddress']}/")
                for steps, words in CHANGES:
                    click(checks, page, steps, words)
                one_message(checks, page, folder)
                dead_letters_file(checks, page, folder)
                members(checks, group, page, leader)
                click(checks, page, *LEAVE)
                click(checks, page, *LAST)
                without_users(checks, page)
                untouched(checks, page)
                errors = [error for error in page.errors if TOLD not in error]
                checks.check(not errors, "no error in the browser's console", errors[:3])
                checks.check(all(consumer.is_alive() for consumer in consumers), "no consumer was disturbed")
                server_dies(checks, group, page)
        finally:
            group.stop()


def shows(page, words):
    """Returns whether the page soon contains this text; it refreshes itself."""
    try:
        return e2e.await_that(words, pages.KNOWN_SOON, lambda: words in page.text())
    except e2e.Broken:
        return False


def click(checks, page, steps, words):
    """Performs steps in the browser and checks the resulting page."""
    page.do(steps)
    checks.check(shows(page, words), steps, f"'{words}' is not in {page.text()[:800]}")


def one_message(checks, page, folder):
    """Tests the page of a message: its formats, saving the body, sending it again, and its trace."""
    page.do("**Messages** › Topic `orders`, Id or key `order-0` › **Find**")
    page.follow("document.querySelector('main a[href^=\"/message?\"]').click()")
    click(checks, page, "**Hex**", "7b 22")
    click(checks, page, "**JSON**", "customer")
    files = folder / "saved"
    files.mkdir()
    page.save_files_to(files)
    page.click("Save the whole body")
    whole = lambda: [file for file in files.glob("message-*") if file.suffix != ".crdownload" and file.stat().st_size]
    (saved,) = e2e.await_that("the file", pages.KNOWN_SOON, whole)
    checks.check(b'"order": 0' in saved.read_bytes(), "a body is saved as a file", saved.read_bytes()[:200])
    # The browser does not report the request of a download.
    page.asked.add(("GET", "/message/body"))
    click(checks, page, "**Send it again** › To `all groups` › **Send**", "Sent to the topic once more")
    click(checks, page, "**What became of it**", "Stored in orders")


def dead_letters_file(checks, page, folder):
    """Saves the dead letters of a group."""
    page.do("**Groups** › **billing** › **Dead letters**")
    files = folder / "exported"
    files.mkdir()
    page.save_files_to(files)
    page.run("document.querySelector('main a[href^=\"/dead-letters/export\"]').click()")
    whole = lambda: [file for file in files.iterdir() if file.suffix != ".crdownload" and file.stat().st_size]
    (saved,) = e2e.await_that("the file", pages.KNOWN_SOON, whole)
    lines = saved.read_text().splitlines()
    checks.check(len(lines) == 3 and all(json.loads(line) for line in lines), "dead letters are saved as a file", lines)
    page.asked.add(("GET", "/dead-letters/export"))


def members(checks, group, page, leader):
    """Adds a broker, makes it a voter and the leader, and removes it."""
    group.start_newcomer()
    new, place = console.NEWCOMER, group.all_nodes[console.NEWCOMER]["raftAddress"]
    steps = f"**Members** › **Add a broker** › Address of its Raft port `{place}` › **Look at it** › **Add {new}**"
    click(checks, page, steps, "The broker is a member now")
    click(checks, page, f"**Let {new} vote** › **Let {new} vote**", "It votes now.")
    for name in (new, leader):
        # On a busy machine a hand-over may time out, so it is repeated.
        for _ in range(HAND_OVERS):
            if group.leader() == name:
                break
            page.do(f"**Members** › **Make {name} the leader** › **Make {name} the leader**")
            shows(page, "The leadership was handed over.")
        checks.check(group.leader() == name, f"**Make {name} the leader**", page.text()[:800])
    click(checks, page, f"**Members** › **Remove {new}** › **Remove {new}**", "It has left the group.")
    group.forget_newcomer()
    # Reloading the answer to that form must lead to the page of the members.
    page.open(page.run("location.origin") + "/members/look")


def without_users(checks, page):
    """No link leads to the page of the users while authentication is off, but its address says why it is empty."""
    known = len(page.errors)
    page.open(page.run("location.origin") + "/users")
    checks.check(shows(page, "Nobody is signed in"), "the page of the users asks for a sign-in", page.text()[:800])
    page.errors[known:] = [error for error in page.errors[known:] if "404" not in error]
    page.open(page.run("location.origin") + "/")


def untouched(checks, page):
    """Checks that every address of the console was requested, with every method it supports."""
    text = pages.read(ROUTER).split("Router::new()", 1)[1].split(".fallback(", 1)[0]
    missing, count = [], 0
    for route in text.split(".route(")[1:]:
        path = re.match(r'\s*"([^"]+)"', route)[1]
        if path in OF_PAGES or path == OF_USERS:
            continue
        for method in ("get", "post"):
            if f"{method}(" in route:
                count += 1
                missing += [] if (method.upper(), path) in page.asked else [f"{method} {path}"]
    checks.check(count and not missing, f"all {count} pages and forms of the console were used", missing)


def server_dies(checks, group, page):
    """Kills the leader while its own console is open."""
    leader = group.await_leader()
    page.open(f"http://{group.nodes()[leader]['httpAddress']}/topics")
    group.kill(leader)
    is_told = lambda: not page.run("document.getElementById('lost').hidden")
    e2e.await_that("the open page to tell", pages.KNOWN_SOON, is_told)
    others = sorted(name for name in group.all_nodes if name != leader)
    links = page.run("[...document.querySelectorAll('#lost a')].map((link) => link.textContent)")
    checks.check(sorted(links) == others, "a page whose broker was killed leads to the others", links)
    page.click(others[0])
    health = lambda: page.run("document.getElementById('health')?.textContent ?? ''")
    e2e.await_that("the cluster to work without it", e2e.LEADER_TIMEOUT, lambda: health() == "degraded")
    is_same = page.run("location.pathname") == "/topics"
    checks.check(is_same, f"there the same page goes on: {health()}", page.run("location.href"))
    group.restart(leader)
    group.await_ready()


if __name__ == "__main__":
    e2e.main(run)
