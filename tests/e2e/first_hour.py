#!/usr/bin/env python3
"""first_hour.py: the ten tasks of broker/docs/first-hour.md, word for word.

Does all tasks twice, each time with a new cluster: with the commands of the page, and with its clicks in a real
browser. Both must have the same result.
"""

import re
import time

import browser as chromium
import cluster as e2e
import pages

PAGE = "broker/docs/first-hour.md"
TASKS = 10

# The result of each task: words in the output of the last command, and words on the last page.
DONE = {
    1: ("queue 0 offset 0", "The message is stored."),
    2: ("one coffee", "one coffee"),
    3: ("order-1", "order-1"),
    4: ("Orders", "Orders"),
    5: ("Orders", "The group continues from there"),
    6: ("SENT", "The group gets it as a retry"),
    7: ("voters", "It votes now"),
    8: ("leader", "The leadership was handed over"),
    9: ("voters", "It votes now"),
    10: ("healthy", "All 4 members answer"),
}
# Tasks that only display something: their last command may be repeated until it shows the new state.
LOOKS = {2, 3, 4, 10}
# Node ids of the group at the end: n2 is lost, n4 and n5 have joined.
MEMBERS = {2, 4, 5, 6}


class Task:
    """One of the ten tasks: the commands that prepare it, and the two ways to do it."""

    def __init__(self, number, name, text):
        self.number, self.name = number, name
        self.before = pages.commands(text)
        items = re.findall(r"^- (Terminal|Console): (.*?)(?=\n\n|\n- |\Z)", text, re.DOTALL | re.MULTILINE)
        ways = {way: " ".join(words.split()) for way, words in items}
        self.commands = re.findall(r"`(raftmq [^`]+)`", ways["Terminal"])
        # "**Click**" or "Field `value`, Field `value`". The text after the last click is for the reader.
        clicks, _ = ways["Console"].rsplit("**", 1)
        self.steps = [step.strip() for step in (clicks + "**").split("›")]


def read_tasks():
    """Reads the tasks from the page, in order."""
    found = re.findall(r"^## (\d+)\. (.+)$", pages.read(PAGE), re.MULTILINE)
    tasks = [
        Task(int(number), name, pages.section(PAGE, f"## {number}. {name}")) for number, name in found
    ]
    if [task.number for task in tasks] != list(range(1, TASKS + 1)):
        raise e2e.Broken(f"{PAGE} has the tasks {found}")
    return tasks


def in_terminal(cluster, task, _successor):
    """Does a task with its commands; returns the output of the last one."""
    output = ""
    for command in task.commands:
        output = cluster.must(command)
    words, _ = DONE[task.number]
    end = time.monotonic() + pages.KNOWN_SOON
    while task.number in LOOKS and words not in output and time.monotonic() < end:
        output = cluster.must(command)
    return output


def in_console(cluster, page, task, successor):
    """Does a task with its clicks; returns the text of the last page, which refreshes itself."""
    steps = cluster.place(" › ".join(task.steps))
    # If that node leads already, the page tells the reader to choose another one.
    page.do(re.sub(r"Make n\d the leader", f"Make {successor} the leader", steps))
    _, words = DONE[task.number]
    end = time.monotonic() + pages.KNOWN_SOON
    while words not in page.text() and time.monotonic() < end:
        time.sleep(e2e.POLL)
    return page.text()


def do(checks, way, cluster, tasks, act):
    """Does all tasks in one way."""
    begin = time.monotonic()
    for task in tasks:
        for command in task.before:
            cluster.must(command)
        successor = "n3" if cluster.await_leader() != "n3" else "n1"
        expected = DONE[task.number][way == "console"]
        found = act(task, successor)
        what = f"{way}: {task.number}. {task.name}"
        checks.check(expected in found, what, f"'{expected}' is not in {found[-1200:]}")
    print(f"{way}: all tasks took {time.monotonic() - begin:.0f} s")

    def members():
        """Returns the ids of the voters according to the leader."""
        status = cluster.status(cluster.await_leader()) or {"voters": []}
        return {member["id"] for member in status["voters"]}

    e2e.await_that(f"the voters {MEMBERS}", pages.KNOWN_SOON, lambda: members() == MEMBERS)
    checks.check(True, f"{way}: the lost broker is replaced")


def run(checks):
    tasks = read_tasks()
    for way in ("terminal", "console"):
        with e2e.temporary_folder() as folder:
            cluster = pages.Home(folder)
            try:
                cluster.start()
                if way == "terminal":
                    do(checks, way, cluster, tasks, lambda *task: in_terminal(cluster, *task))
                    continue
                with chromium.running_browser() as page:
                    page.look(1280, 800, "light")
                    # The first node survives, and its address is the one that a reader has open.
                    page.open(f"http://{cluster.nodes()['n1']['httpAddress']}/")
                    do(checks, way, cluster, tasks, lambda *task: in_console(cluster, page, *task))
                    checks.check(not page.errors, "no error in the browser's console", page.errors[:3])
            finally:
                cluster.stop()


if __name__ == "__main__":
    e2e.main(run)
