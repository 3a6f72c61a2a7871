"""A broker serves only from the floor of the feature level on, and older data rises to that without a loss."""

import contextlib
import json
import re
import shutil
import zlib

import pytest

import archived
import cluster as e2e
import configured
import disks
import imported
import remoting
from promises import RECORDED, releases
from promises.contents import contents, only_archive, restored
from promises.corrections import promised
from promises.deployment import BROKERS, ENCRYPTED, GROUPS, JUST_AFTER, answers, clock_environment, request
from promises.workload import CALM, Client
from support.rolls import LEVEL_FLOOR, LEVEL_MAX

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("promises")]

AT_THE_FLOOR = "0.5.0"
BELOW = [release for release in releases() if release not in releases(since=AT_THE_FLOOR)]
below_the_floor = pytest.mark.parametrize("release", BELOW)

TOO_LOW = "raftFeatureLevelMax=10"
# Tag, level, flags and length of the command that raises the level, and then the new level.
RISE = re.compile(rb"\x0f.\x00\x00\x01\x00\x00\x00[%c-%c]" % (LEVEL_FLOOR, LEVEL_MAX), re.DOTALL)
DISK_MIB = 64
# Unit: ms.
SLOW_SYNC = 100


@pytest.fixture
def deployment(release, tmp_path):
    return restored(RECORDED / release, e2e.binary(), tmp_path)


def levels(brokers):
    return {json.loads(request(broker.http, "/status")[1])["featureLevel"] for broker in brokers}


def await_highest_level(deployment):
    e2e.await_that("the highest level", e2e.CATCH_UP_TIMEOUT, lambda: levels(deployment.brokers) == {LEVEL_MAX})
    deployment.settle()


def is_full(broker):
    return "raftmq_disk_full 0" not in request(broker.http, "/metrics")[1].splitlines()


def missing(release, deployment):
    return sorted(promised(release, "contents", "start") - contents(deployment))


def warns_of_the_key(log):
    words = ("WARN", "raftFeatureLevelMax", str(LEVEL_FLOOR))
    return any(all(word in line for word in words) for line in log.read_text().splitlines())


@below_the_floor
def test_old_data_reaches_the_floor_without_a_member_and_rises_further_with_it(release, deployment):
    deployment.brokers = [broker for broker in BROKERS if broker.name != "n2"]
    with deployment.running(JUST_AFTER):
        assert min(levels(deployment.brokers)) >= LEVEL_FLOOR
        assert missing(release, deployment) == []
        assert levels(deployment.members("raft")) == {LEVEL_FLOOR}
        deployment.brokers = BROKERS
        deployment.configure()
        deployment.start("n2", "broker", JUST_AFTER)
        deployment.settle()
        await_highest_level(deployment)
        assert missing(release, deployment) == []


@below_the_floor
def test_old_data_reaches_the_floor_on_full_disks(release, deployment):
    """Only the space that the logs have preallocated is left, which is too little even for offsets and metadata."""
    data, unpacked = deployment.folder / "data", deployment.folder / "unpacked"
    data.rename(unpacked)
    folders = [data / broker.name for broker in BROKERS]
    with disks.small_disks(folders, DISK_MIB, "tmpfs"):
        shutil.copytree(unpacked, data, dirs_exist_ok=True)
        for folder in folders:
            disks.fill(folder)
        with deployment.running(JUST_AFTER):
            assert min(levels(BROKERS)) >= LEVEL_FLOOR
            for group in GROUPS:
                client = Client(deployment, group, "logged")
                assert "plain" in client.bodies()
                with pytest.raises(remoting.Failed, match="disk"):
                    client.send("refused")
            # The comparison reads as a new consumer group, which the brokers must store.
            for folder in folders:
                (folder / disks.FILLER).unlink()
            e2e.await_that("room", e2e.CATCH_UP_TIMEOUT, lambda: not any(map(is_full, BROKERS)))
            await_highest_level(deployment)
            assert missing(release, deployment) == []


@below_the_floor
def test_old_data_outlasts_a_kill_during_the_rise(release, deployment):
    """Syncs are slow, so each broker name is killed when the rise is written and not yet committed."""

    def has_written_the_rise(group):
        for broker in deployment.members(group):
            segment = max((deployment.folder / "data" / broker.name / "commitlog").glob("[0-9]" * 20))
            if RISE.search(segment.read_bytes()):
                return True
        return False

    assert not any(map(has_written_the_rise, GROUPS))
    library, flag = deployment.folder / "slow.so", deployment.folder / "slow"
    source = e2e.REPOSITORY / "tests/e2e/slow_disk.c"
    configured.run_tool("cc", "-shared", "-fPIC", "-o", str(library), str(source), "-ldl")
    flag.write_text(str(SLOW_SYNC))
    preloaded = f"{library} {clock_environment(JUST_AFTER)['LD_PRELOAD']}"
    deployment.environment = {"LD_PRELOAD": preloaded, "SLOW_DISK_FLAG": str(flag)}
    alive = set(GROUPS)

    def kill_those_that_rise():
        for group in list(filter(has_written_the_rise, alive)):
            for broker in deployment.members(group):
                deployment.processes[broker.name].kill()
            alive.remove(group)
        return not alive

    with deployment.started(JUST_AFTER, f"{ENCRYPTED} {CALM}"):
        e2e.await_that("the rise", e2e.START_TIMEOUT, kill_those_that_rise)
    deployment.environment = {}
    with deployment.running(JUST_AFTER):
        await_highest_level(deployment)
        assert missing(release, deployment) == []


@pytest.mark.parametrize("release", BELOW[-1:])
def test_a_slave_below_the_floor_serves_nothing_without_its_master(deployment):
    _, slave = deployment.members("pair")
    deployment.brokers = [slave]

    def says_why():
        return answers(slave.http, "/livez") and "feature level" in request(slave.http, "/readyz")[1]

    with deployment.started(JUST_AFTER):
        e2e.await_that("the reason", e2e.START_TIMEOUT, says_why)
        assert not answers(slave.http, "/readyz")
        with contextlib.suppress(OSError), remoting.Connection(slave.address, e2e.LEADER_TIMEOUT) as connection:
            code, records = remoting.pull(connection, "pair_logged", 0, 0)
            assert (code != remoting.SUCCESS, records) == (True, b"")


@pytest.mark.parametrize("release", BELOW[1:])
def test_an_old_archive_is_restored_to_the_floor(release, tmp_path):
    """`test_archive.py` compares all contents."""
    empty = only_archive(RECORDED / release, e2e.binary(), tmp_path)
    for broker in empty.brokers:
        empty.run(f"restore -c {broker.name}.conf")
    with empty.running(JUST_AFTER, f"{ENCRYPTED} raftFeatureLevelMax={LEVEL_FLOOR}"):
        assert levels(empty.brokers) == {LEVEL_FLOOR}
        for group in GROUPS:
            assert "plain" in Client(empty, group, "logged").bodies()


def test_an_import_reaches_the_floor(tmp_path):
    with archived.Site(tmp_path, raftFeatureLevelMax=LEVEL_FLOOR) as site:
        broker = site.broker("imported")
        imported.take_over(broker, {"T": [b"first", b"second"]})
        broker.start()
        assert broker.status("n1")["featureLevel"] == LEVEL_FLOOR
        assert [message.body for message in broker.messages("T", 1)] == [b"first", b"second"]


@below_the_floor
def test_a_key_that_holds_old_data_below_the_floor_stops_the_broker_before_it_writes(deployment):
    def files():
        paths = (path for broker in BROKERS for path in (deployment.folder / "data" / broker.name).rglob("*"))
        return {path: path.is_file() and zlib.crc32(path.read_bytes()) for path in paths}

    before = files()
    with deployment.started(JUST_AFTER, f"{ENCRYPTED} {TOO_LOW}"):
        for broker in BROKERS:
            assert deployment.processes[broker.name].wait(e2e.START_TIMEOUT) > 0
            said = (deployment.folder / f"{broker.name}.log").read_text()
            assert "raftFeatureLevelMax" in said and re.search(rf"(?<![\d:.]){LEVEL_FLOOR}\b(?![:\d])", said), said
    assert files() == before


@pytest.mark.parametrize("release", [AT_THE_FLOOR])
def test_with_data_at_the_floor_a_lower_key_counts_as_the_floor(deployment):
    with deployment.running(JUST_AFTER, f"{ENCRYPTED} {TOO_LOW}"):
        assert levels(BROKERS) == {LEVEL_FLOOR}
        assert all(warns_of_the_key(deployment.folder / f"{broker.name}.log") for broker in BROKERS)


@pytest.mark.broker_settings(raftFeatureLevelMax=10)
def test_with_empty_folders_a_lower_key_counts_as_the_floor(brokers):
    for name in brokers.all_nodes:
        assert brokers.status(name)["featureLevel"] == LEVEL_FLOOR
        assert warns_of_the_key(brokers.log_of(name))
    # The folders are no longer empty.
    brokers.stop()
    brokers.start()
    assert {brokers.status(name)["featureLevel"] for name in brokers.all_nodes} == {LEVEL_FLOOR}
