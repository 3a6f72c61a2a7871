"""The commands of the manual print what the manual shows. With RAFTMQ_WRITE_DOCS=1, the pages get the new output."""

import os
import time

import pytest

import cluster as e2e
import pages
import transcripts

pytestmark = pytest.mark.e2e

INDEX = "broker/docs/README.md"
PAGES = [
    page.relative_to(e2e.REPOSITORY).as_posix()
    for page in sorted((e2e.REPOSITORY / "broker/docs").glob("*.md"))
    if "```console" in page.read_text() and not page.name.endswith(".zh-CN.md")
]
IS_WRITING = bool(os.environ.get("RAFTMQ_WRITE_DOCS"))
# The output must not depend on how full this machine's disk is, nor on who wins the first election.
SETTINGS = "diskMaxUsedSpaceRatio=95\ndiskSpaceCleanForciblyRatio=96\ndiskSpaceWarningLevelRatio=97\n"


def start(cluster, text):
    """Starts the cluster of a page, with n1 as the leader and with the examples' messages."""
    settings = cluster.shell.folder / "settings.conf"
    settings.write_text(SETTINGS)
    options = transcripts.local_options(text)
    cluster.options = ["-c", str(settings), *options]
    cluster.has_low_ports = not IS_WRITING
    cluster.start()
    if not options:
        leader = cluster.await_leader()
        if leader != "n1":
            cluster.must(f"raftmq admin transfer --to n1 --address {cluster.nodes()[leader]['httpAddress']}")
    for command in pages.commands(pages.section(INDEX, "## Try the examples")):
        cluster.must(command)


def output_of(cluster, step):
    is_look = transcripts.LOOKS.match(step.command)
    if IS_WRITING and is_look:
        time.sleep(2)
    end = time.monotonic() + (pages.KNOWN_SOON if is_look and not IS_WRITING else 0)
    while True:
        output = transcripts.on_terminal(cluster.shell, cluster.place(step.command))
        if transcripts.comparable(output) == transcripts.comparable(step.output) or time.monotonic() > end:
            return output
        time.sleep(0.2)


@pytest.mark.parametrize("page", PAGES)
def test_commands_print_what_the_page_shows(page):
    text, printed = pages.read(page), []
    with e2e.temporary_folder() as folder:
        cluster = pages.Home(folder)
        try:
            start(cluster, text)
            for step in transcripts.steps(text):
                if step.output is None:
                    cluster.must(step.command)
                else:
                    printed.append((step, output_of(cluster, step)))
        finally:
            cluster.stop()
    assert printed
    for step, output in reversed(printed) if IS_WRITING else printed:
        if transcripts.comparable(output) != transcripts.comparable(step.output):
            assert IS_WRITING, f"$ {step.command}\nprints\n{output}\nbut the page shows\n{step.output}"
            text = text[: step.place[0]] + output + text[step.place[1] :]
            (e2e.REPOSITORY / page).write_text(text)


def test_only_what_differs_between_runs_is_ignored():
    shown = "RaftNode00 queue 0 offset 4  7F000001000078CA0000000000001151  2027-01-02 11:38:24  127.0.0.1:30911  0.3\n"
    again = "RaftNode00 queue 0 offset 4 7F000001000078CB0000000000002262 2028-03-04 01:02:03 127.0.0.1:31011 12.0\n"
    assert transcripts.comparable(shown) == transcripts.comparable(again)
    assert transcripts.comparable(shown) != transcripts.comparable(again.replace("offset 4", "offset 5"))
