"""Where real consumers begin and continue: compared with RocketMQ 5.5.0, and across failovers."""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import cluster as e2e
import configured
import java
import members
import remoting
from delivery import Client
from stories import RESET, Story

pytestmark = pytest.mark.timeout(0)

UPDATE_CONFIG, DELETE_EXPIRED = 25, 329
FIRST_SEED = int(os.environ.get("RAFTMQ_STORY_SEED", "1"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("RAFTMQ_STORY_SEEDS", "8")))
SETTINGS = {"mappedFileSizeCommitLog": 8 << 20, "fileReservedTime": 0, "cleanResourceInterval": 1000}
STORIES_AT_A_TIME = 8


@contextlib.contextmanager
def rocketmq(folder):
    """Yields the addresses of a Java broker and its name server."""
    java.prepare()
    port = java.free_ports(5)
    names = java.NameServer(folder, port, heap="256m")
    settings = [f"{key}={value}" for key, value in SETTINGS.items()]
    broker = java.program(folder, "broker", "broker", folder / "broker", port + 3, names.address, *settings)
    try:
        e2e.await_that("the Java broker", java.JVM_TIMEOUT, lambda: java.registered(names.address))
        yield f"127.0.0.1:{port + 3}", names.address
    finally:
        broker.kill()
        names.process.kill()


def age(broker, stories):
    """Deletes the first segment. RocketMQ does so a minute after its start at the earliest."""
    remoting.create_topic(broker, "filler", 1)
    for _ in range(10):
        remoting.ask(broker, remoting.SEND_MESSAGE, remoting.send_fields("filler", ""), bytes(1_000_000))
    deadline = time.monotonic() + java.JVM_TIMEOUT
    while not all(story.has_aged() for story in stories):
        assert time.monotonic() < deadline, f"{broker} keeps its first segment"
        remoting.ask(broker, DELETE_EXPIRED, {})
        time.sleep(2)
    remoting.ask(broker, UPDATE_CONFIG, body=b"fileReservedTime=72")


def tell_all(broker, name_server, folder):
    stories = [Story(seed, broker, name_server) for seed in SEEDS]
    for story in stories:
        story.prepare()
    age(broker, stories)
    with members.running("client55", name_server, folder) as consumers, ThreadPoolExecutor(STORIES_AT_A_TIME) as pool:
        list(pool.map(lambda story: story.tell(consumers), stories))
    return stories


@pytest.mark.release
@pytest.mark.beside_java
def test_a_group_gets_what_rocketmq_delivers_and_more_only_if_it_is_owed(tmp_path):
    with (
        rocketmq(tmp_path) as java_servers,
        configured.running_brokers(SETTINGS, count=1) as brokers,
        ThreadPoolExecutor() as pool,
    ):
        theirs = pool.submit(tell_all, *java_servers, tmp_path / "theirs")
        ours = tell_all(brokers.addresses()[0], brokers.name_server(), tmp_path / "ours")
    faults, both, more = [], 0, 0
    for own, other in zip(ours, theirs.result(), strict=True):
        for here, there in zip(own.seen, other.seen, strict=True):
            both, more = both + len(here & there), more + len(here - there)
            faults += [f"{own} lacks {sorted(there - here)}"] if there - here else []
            faults += [f"{own} is not owed {sorted(here - there - own.owed)}"] if here - there - own.owed else []
    print(f"NOTE {len(ours)} stories: {both} deliveries by both brokers, {more} by RaftMQ alone")
    assert both and not faults, "\n".join(faults)


@pytest.mark.compat
def test_a_reset_outlives_a_killed_leader_and_a_restart_of_all_brokers(tmp_path):
    kinds = [("client55", "push"), ("client55", "subscribe"), ("go-2.1.2", "push")]
    sent = {str(number) for number in range(10)}
    with contextlib.ExitStack() as stack:
        brokers = stack.enter_context(configured.running_brokers({}, configured.share_name_server))
        admin, groups = stack.enter_context(Client(brokers)), {}
        for number, (client, kind) in enumerate(kinds):
            name = f"reset{number}"
            admin.topic(name)
            admin.await_route(name)
            admin.send(name, *(body.encode() for body in sorted(sent)))
            groups[name] = stack.enter_context(members.running(client, brokers.name_server(), tmp_path))
            groups[name].tell("start", name, kind, "FIRST", 0)
        for name, consumers in groups.items():
            e2e.await_that(f"the commit of {name}", members.TIMEOUT, lambda name=name: admin.offset(name, name) == 10)
            # The message answers the last pull, so the consumer cannot learn of the reset from this leader.
            consumers.tell("pause", name)
            admin.send(name, b"last")
            e2e.await_that(f"the pull of {name}", members.TIMEOUT, lambda name=name: admin.offset(name, name) == 11)
            admin.ok(RESET, {"group": name, "topic": name, "queueId": 0, "offset": 4, "timestamp": -1})
            consumers.got(name).clear()
        leader = brokers.await_leader()
        brokers.kill(leader)
        brokers.await_leader()
        brokers.kill(*(node for node in brokers.all_nodes if node != leader))
        brokers.start()
        for name, consumers in groups.items():
            consumers.tell("resume", name)
        again = {body for body in sent if int(body) >= 4} | {"last"}
        for name, consumers in groups.items():
            got = consumers.got(name)
            e2e.await_that(f"the repeats of {name}", members.TIMEOUT, lambda got=got: set(got) >= again)
            assert set(got) == again
