"""The quick starts of broker/docs/grpc.md work as they are printed."""

import contextlib
import re
import subprocess

import pytest

import cluster as e2e
import pages
import sdks

PAGE = "broker/docs/grpc.md"
ENDPOINT = "127.0.0.1:8081"
PROGRAMS = {"Java": ("sdk52", "QuickStart.java"), "Python": ("python", "start.py"), "Node.js": ("node", "start.js")}


def write_program(heading, file, endpoint):
    (source,) = re.findall(r"^```(?:java|python|js)\n(.*?)^```", pages.section(PAGE, heading), re.DOTALL | re.MULTILINE)
    assert ENDPOINT in source
    file.write_text(source.replace(ENDPOINT, endpoint))


def run_program(language, folder, endpoint):
    sdk, file = PROGRAMS[language]
    write_program(f"### {language}", folder / file, endpoint)
    done = subprocess.run(**sdks.launch(sdk, folder, file), capture_output=True, timeout=sdks.TIMEOUT, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check_broadcast(home, endpoint):
    write_program("## Broadcast", home.folder / "cache.py", endpoint)
    outputs = [home.folder / f"cache{number}.out" for number in range(2)]
    with contextlib.ExitStack() as instances:
        for output in outputs:
            launch = sdks.launch("python", home.folder, "cache.py")
            instance = subprocess.Popen(**launch, stdout=instances.enter_context(output.open("w")))
            instances.enter_context(instance)
            instances.callback(instance.kill)
        e2e.await_that("a group for each", sdks.TIMEOUT, lambda: home.must("raftmq group list").count("cache-") == 2)
        home.must("raftmq produce greetings --body changed")
        e2e.await_that("the message", sdks.TIMEOUT, lambda: all("changed" in one.read_text() for one in outputs))


@pytest.mark.compat
def test_each_program_receives_what_it_sent():
    with e2e.temporary_folder() as folder:
        home = pages.Home(folder)
        try:
            home.start()
            # A broker of another test may take the default port from n1.
            endpoint = home.nodes()["n2"]["grpcAddress"]
            assert endpoint in home.output.read_text()
            for command in pages.commands(pages.read(PAGE)):
                home.must(command)
            printed = re.search(rf"[\d.:;]*{re.escape(endpoint)}[\d.:;]*", home.output.read_text())[0]
            assert printed.count(";") == 2
            for language in PROGRAMS:
                own = printed if language == "Python" else endpoint
                assert f"hello from {language}" in run_program(language, folder, own).splitlines()
            check_broadcast(home, endpoint)
        finally:
            home.stop()
